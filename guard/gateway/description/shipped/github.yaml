# GitHub: REST, GraphQL, and git over HTTPS.
#
# Actions: read; write; push, for every call that can make, move or delete a ref.
# Resources: repos/OWNER/REPO/AREA and below, in lower case; user; meta.
#
# Administration is left out on purpose: settings, collaborators, hooks, deploy keys, secrets,
# runners, forks and transfers would give an agent access that outlasts its token.
name: github
credential: {header: Authorization, format: "Bearer {}"}
units: none
environment:
  urls:
    GITHUB_API_URL: https://api.github.com
    GITHUB_GRAPHQL_URL: https://api.github.com/graphql
  keys: [GH_TOKEN, GITHUB_TOKEN]
follow:
  - codeload.github.com
  - objects.githubusercontent.com
  - release-assets.githubusercontent.com
  - results-receiver.actions.githubusercontent.com
# These would read a private repository without the gateway.
hide: [temp_clone_token, "download_url?"]
same_pages: true
lowercase: [owner, repo]
hosts:
  - origin: https://api.github.com
    routes:
      - {match: "GET /", action: read, resource: meta}
      - {match: "GET /meta", action: read, resource: meta}
      - {match: "GET /rate_limit", action: read, resource: meta}
      - {match: "GET /user", action: read, resource: user}

      # These calls name no repository. Only the credential limits them.
      - {match: "POST /graphql", bounded: true, body: [application/json], version: graphql,
         created_in: [/data/*/*/url, /data/*/*/*/url, /data/*/*/id, /data/*/*/*/id]}
      - {match: "GET /search/{kind}", bounded: true, action: read, any_query: true}
      - {match: "GET /issues", bounded: true, action: read, any_query: true}
      - {match: "GET /user/repos", bounded: true, action: read, any_query: true}
      - {match: "GET /users/{user}", bounded: true, action: read, any_query: true}
      - {match: "GET /users/{user}/repos", bounded: true, action: read, any_query: true}
      - {match: "GET /orgs/{org}/repos", bounded: true, action: read, any_query: true}
      - {match: "GET /installation/repositories", bounded: true, action: read, any_query: true}

      # Metadata.
      - {match: "GET /repos/{owner}/{repo}", action: read, resource: "repos/{owner}/{repo}/metadata", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/languages", action: read, resource: "repos/{owner}/{repo}/metadata", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/topics", action: read, resource: "repos/{owner}/{repo}/metadata", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/contributors", action: read, resource: "repos/{owner}/{repo}/metadata", any_query: true}

      # Single files.
      - {match: "GET /repos/{owner}/{repo}/contents", action: read, resource: "repos/{owner}/{repo}/contents", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/contents/", action: read, resource: "repos/{owner}/{repo}/contents", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/contents/{path...}", action: read, resource: "repos/{owner}/{repo}/contents/{path...}", any_query: true, slashes: [path]}
      - {match: "GET /repos/{owner}/{repo}/readme", action: read, resource: "repos/{owner}/{repo}/contents", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/license", action: read, resource: "repos/{owner}/{repo}/contents", any_query: true}

      # History, which shows every file.
      - {match: "GET /repos/{owner}/{repo}/branches", action: read, resource: "repos/{owner}/{repo}/git", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/tags", action: read, resource: "repos/{owner}/{repo}/git", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/commits", action: read, resource: "repos/{owner}/{repo}/git", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/tarball", action: read, resource: "repos/{owner}/{repo}/git", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/zipball", action: read, resource: "repos/{owner}/{repo}/git", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/branches/{branch}", action: read, resource: "repos/{owner}/{repo}/git", any_query: true, slashes: [branch]}
      - {match: "GET /repos/{owner}/{repo}/commits/{commit}", action: read, resource: "repos/{owner}/{repo}/git", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/compare/{range...}", action: read, resource: "repos/{owner}/{repo}/git", any_query: true, slashes: [range]}
      - {match: "GET /repos/{owner}/{repo}/git/{object...}", action: read, resource: "repos/{owner}/{repo}/git", any_query: true, slashes: [object]}
      - {match: "GET /repos/{owner}/{repo}/tarball/{commit...}", action: read, resource: "repos/{owner}/{repo}/git", any_query: true, slashes: [commit]}
      - {match: "GET /repos/{owner}/{repo}/zipball/{commit...}", action: read, resource: "repos/{owner}/{repo}/git", any_query: true, slashes: [commit]}
      - {match: "POST /repos/{owner}/{repo}/git/blobs", action: push, resource: "repos/{owner}/{repo}/git", body: [application/json], version_in: [/sha]}
      - {match: "POST /repos/{owner}/{repo}/git/trees", action: push, resource: "repos/{owner}/{repo}/git", body: [application/json], version_in: [/sha]}
      - {match: "POST /repos/{owner}/{repo}/git/commits", action: push, resource: "repos/{owner}/{repo}/git", body: [application/json], version_in: [/sha]}
      - {match: "POST /repos/{owner}/{repo}/git/tags", action: push, resource: "repos/{owner}/{repo}/git", body: [application/json], version_in: [/sha]}

      # Refs. The argument ref is a full name. Where GitHub would ignore a member of that
      # name, the body has no arguments, so that a limit on ref refuses the call.
      - {match: "POST /repos/{owner}/{repo}/git/refs", action: push, resource: "repos/{owner}/{repo}/refs", json: true, created_in: [/url], version_in: [/object/sha]}
      - {match: "PATCH,DELETE /repos/{owner}/{repo}/git/refs/{name...}", action: push, resource: "repos/{owner}/{repo}/refs", body: [application/json], slashes: [name], version: get, version_in: [/object/sha]}
      - {match: "PUT,DELETE /repos/{owner}/{repo}/contents/{path...}", action: push, resource: "repos/{owner}/{repo}/refs", body: [application/json], slashes: [path], version: commit}
      - {match: "POST /repos/{owner}/{repo}/merges", action: push, resource: "repos/{owner}/{repo}/refs", body: [application/json], version: commit}
      - {match: "PUT /repos/{owner}/{repo}/pulls/{number}/merge", action: push, resource: "repos/{owner}/{repo}/refs", body: [application/json], version: commit}
      - {match: "PUT /repos/{owner}/{repo}/pulls/{number}/update-branch", action: push, resource: "repos/{owner}/{repo}/refs", body: [application/json]}
      - {match: "POST /repos/{owner}/{repo}/releases", action: push, resource: "repos/{owner}/{repo}/refs", body: [application/json], created_in: [/html_url]}
      - {match: "PATCH /repos/{owner}/{repo}/releases/{id}", action: push, resource: "repos/{owner}/{repo}/refs", body: [application/json], version: get, version_in: [/updated_at]}

      # Issues. GitHub also serves the comments and labels of pull requests here.
      - {match: "GET /repos/{owner}/{repo}/issues", action: read, resource: "repos/{owner}/{repo}/issues", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/issues/{rest...}", action: read, resource: "repos/{owner}/{repo}/issues/{rest...}", any_query: true}
      - {match: "POST /repos/{owner}/{repo}/issues", action: write, resource: "repos/{owner}/{repo}/issues", json: true, created_in: [/html_url]}
      - {match: "PATCH /repos/{owner}/{repo}/issues/{number}", action: write, resource: "repos/{owner}/{repo}/issues/{number}", json: true, version: get, version_in: [/updated_at]}
      - {match: "POST /repos/{owner}/{repo}/issues/{number}/comments", action: write, resource: "repos/{owner}/{repo}/issues/{number}/comments", json: true, created_in: [/html_url]}
      - {match: "POST /repos/{owner}/{repo}/issues/{number}/reactions", action: write, resource: "repos/{owner}/{repo}/issues/{number}/reactions", json: true, created_in: [/id]}
      - {match: "POST,DELETE /repos/{owner}/{repo}/issues/{number}/assignees", action: write, resource: "repos/{owner}/{repo}/issues/{number}/assignees", json: true, version_in: [/updated_at]}
      - {match: "PUT,DELETE /repos/{owner}/{repo}/issues/{number}/lock", action: write, resource: "repos/{owner}/{repo}/issues/{number}/lock", json: true}
      - {match: "POST,PUT,DELETE /repos/{owner}/{repo}/issues/{number}/labels", action: write, resource: "repos/{owner}/{repo}/issues/{number}/labels", body: [application/json]}
      - {match: "DELETE /repos/{owner}/{repo}/issues/{number}/labels/{label}", action: write, resource: "repos/{owner}/{repo}/issues/{number}/labels", slashes: [label]}
      - {match: "PATCH,DELETE /repos/{owner}/{repo}/issues/comments/{id}", action: write, resource: "repos/{owner}/{repo}/issues/comments/{id}", json: true, version: get, version_in: [/updated_at]}
      - {match: "GET /repos/{owner}/{repo}/assignees", action: read, resource: "repos/{owner}/{repo}/issues/assignees", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/labels", action: read, resource: "repos/{owner}/{repo}/issues/labels", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/labels/{label}", action: read, resource: "repos/{owner}/{repo}/issues/labels", any_query: true, slashes: [label]}
      - {match: "POST /repos/{owner}/{repo}/labels", action: write, resource: "repos/{owner}/{repo}/issues/labels", json: true, created_in: [/url]}
      - {match: "PATCH,DELETE /repos/{owner}/{repo}/labels/{label}", action: write, resource: "repos/{owner}/{repo}/issues/labels", json: true, slashes: [label], version: get}
      - {match: "GET /repos/{owner}/{repo}/milestones", action: read, resource: "repos/{owner}/{repo}/issues/milestones", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/milestones/{number}", action: read, resource: "repos/{owner}/{repo}/issues/milestones", any_query: true}
      - {match: "POST /repos/{owner}/{repo}/milestones", action: write, resource: "repos/{owner}/{repo}/issues/milestones", json: true, created_in: [/html_url]}
      - {match: "PATCH,DELETE /repos/{owner}/{repo}/milestones/{number}", action: write, resource: "repos/{owner}/{repo}/issues/milestones", json: true, version: get, version_in: [/updated_at]}

      # Pull requests.
      - {match: "GET /repos/{owner}/{repo}/pulls", action: read, resource: "repos/{owner}/{repo}/pulls", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/pulls/{rest...}", action: read, resource: "repos/{owner}/{repo}/pulls/{rest...}", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/commits/{commit}/pulls", action: read, resource: "repos/{owner}/{repo}/pulls", any_query: true}
      - {match: "POST /repos/{owner}/{repo}/pulls", action: write, resource: "repos/{owner}/{repo}/pulls", json: true, created_in: [/html_url]}
      - {match: "PATCH /repos/{owner}/{repo}/pulls/{number}", action: write, resource: "repos/{owner}/{repo}/pulls/{number}", json: true, version: get, version_in: [/updated_at]}
      - {match: "POST /repos/{owner}/{repo}/pulls/{number}/comments", action: write, resource: "repos/{owner}/{repo}/pulls/{number}/comments", json: true, created_in: [/html_url]}
      - {match: "POST /repos/{owner}/{repo}/pulls/{number}/comments/{id}/replies", action: write, resource: "repos/{owner}/{repo}/pulls/{number}/comments", json: true, created_in: [/html_url]}
      - {match: "POST /repos/{owner}/{repo}/pulls/{number}/reviews", action: write, resource: "repos/{owner}/{repo}/pulls/{number}/reviews", json: true, created_in: [/html_url]}
      - {match: "POST /repos/{owner}/{repo}/pulls/{number}/reviews/{id}/events", action: write, resource: "repos/{owner}/{repo}/pulls/{number}/reviews", json: true}
      - {match: "POST,DELETE /repos/{owner}/{repo}/pulls/{number}/requested_reviewers", action: write, resource: "repos/{owner}/{repo}/pulls/{number}/requested_reviewers", json: true, version_in: [/updated_at]}
      - {match: "PATCH,DELETE /repos/{owner}/{repo}/pulls/comments/{id}", action: write, resource: "repos/{owner}/{repo}/pulls/comments/{id}", json: true, version: get, version_in: [/updated_at]}

      # Releases. Making or changing one can make a tag: see refs.
      - {match: "GET /repos/{owner}/{repo}/releases", action: read, resource: "repos/{owner}/{repo}/releases", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/releases/{rest...}", action: read, resource: "repos/{owner}/{repo}/releases/{rest...}", any_query: true, slashes: [rest]}
      - {match: "DELETE /repos/{owner}/{repo}/releases/{id}", action: write, resource: "repos/{owner}/{repo}/releases/{id}", version: get, version_in: [/updated_at]}
      - {match: "PATCH,DELETE /repos/{owner}/{repo}/releases/assets/{id}", action: write, resource: "repos/{owner}/{repo}/releases/assets/{id}", json: true, version: get, version_in: [/updated_at]}

      # Workflows, checks and statuses.
      - {match: "GET /repos/{owner}/{repo}/actions/runs", action: read, resource: "repos/{owner}/{repo}/actions/runs", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/actions/runs/{rest...}", action: read, resource: "repos/{owner}/{repo}/actions/runs/{rest...}", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/actions/workflows", action: read, resource: "repos/{owner}/{repo}/actions/workflows", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/actions/workflows/{rest...}", action: read, resource: "repos/{owner}/{repo}/actions/workflows/{rest...}", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/actions/artifacts", action: read, resource: "repos/{owner}/{repo}/actions/artifacts", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/actions/artifacts/{rest...}", action: read, resource: "repos/{owner}/{repo}/actions/artifacts/{rest...}", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/actions/jobs/{rest...}", action: read, resource: "repos/{owner}/{repo}/actions/jobs/{rest...}", any_query: true}
      - {match: "POST /repos/{owner}/{repo}/actions/runs/{id}/cancel", action: write, resource: "repos/{owner}/{repo}/actions/runs/{id}", json: true}
      - {match: "POST /repos/{owner}/{repo}/actions/runs/{id}/rerun", action: write, resource: "repos/{owner}/{repo}/actions/runs/{id}", json: true}
      - {match: "POST /repos/{owner}/{repo}/actions/runs/{id}/rerun-failed-jobs", action: write, resource: "repos/{owner}/{repo}/actions/runs/{id}", json: true}
      - {match: "POST /repos/{owner}/{repo}/actions/workflows/{id}/dispatches", action: write, resource: "repos/{owner}/{repo}/actions/workflows/{id}", json: true}
      - {match: "GET /repos/{owner}/{repo}/commits/{commit}/check-runs", action: read, resource: "repos/{owner}/{repo}/checks", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/check-runs/{rest...}", action: read, resource: "repos/{owner}/{repo}/checks", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/commits/{commit}/check-suites", action: read, resource: "repos/{owner}/{repo}/checks", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/check-suites/{rest...}", action: read, resource: "repos/{owner}/{repo}/checks", any_query: true}
      - {match: "POST /repos/{owner}/{repo}/check-runs", action: write, resource: "repos/{owner}/{repo}/checks", json: true, created_in: [/html_url]}
      - {match: "PATCH /repos/{owner}/{repo}/check-runs/{id}", action: write, resource: "repos/{owner}/{repo}/checks", json: true, version: get}
      - {match: "GET /repos/{owner}/{repo}/commits/{commit}/status", action: read, resource: "repos/{owner}/{repo}/statuses", any_query: true}
      - {match: "GET /repos/{owner}/{repo}/commits/{commit}/statuses", action: read, resource: "repos/{owner}/{repo}/statuses", any_query: true}
      - {match: "POST /repos/{owner}/{repo}/statuses/{commit}", action: write, resource: "repos/{owner}/{repo}/statuses", json: true, created_in: [/id]}

  - origin: https://uploads.github.com
    routes:
      - {match: "POST /repos/{owner}/{repo}/releases/{id}/assets", action: write, resource: "repos/{owner}/{repo}/releases/{id}/assets", query: {name: string, label: string}, body: ["*"], max_body: 2147483648, created_in: [/url]}

  - origin: https://github.com
    git: true
    routes:
      - {match: "GET /{owner}/{repo}/info/refs", git: info-refs, resource: "repos/{owner}/{repo}/git"}
      - {match: "POST /{owner}/{repo}/git-upload-pack", git: upload-pack, resource: "repos/{owner}/{repo}/git"}
      - {match: "POST /{owner}/{repo}/git-receive-pack", git: receive-pack, resource: "repos/{owner}/{repo}/refs"}
