# Amazon S3 in us-east-1, with the bucket in the path. docs/secrets.md shows another region.
#
# Actions: read, write and delete on buckets/BUCKET/KEY; list on buckets/BUCKET.
#
# S3 selects the operation by the query, so each route lists its parameters. ACLs, policies,
# copies and batch deletions are left out: they reach beyond the resource in the path.
name: s3
units: none
environment:
  urls: {AWS_ENDPOINT_URL: "https://s3.amazonaws.com"}
  keys: [AWS_ACCESS_KEY_ID]
hosts:
  - origin: https://s3.amazonaws.com
    routes:
      - match: GET /{bucket}
        action: list
        resource: buckets/{bucket}
        query: &list {list-type: string, prefix: string, delimiter: string, max-keys: number, marker: string,
          continuation-token: string, start-after: string, encoding-type: string, fetch-owner: string, location: string}
      - {match: "GET /{bucket}/", action: list, resource: "buckets/{bucket}", query: *list}
      - match: GET /{bucket}/{key...}
        action: read
        resource: buckets/{bucket}/{key...}
        query: {versionId: string, partNumber: number, x-id: string}
        range: true
      - match: PUT /{bucket}/{key...}
        action: write
        resource: buckets/{bucket}/{key...}
        version: head
        query: {uploadId: string, partNumber: number, x-id: string}
        body: ["*"]
        max_body: 5368709120
        refuse_headers: [X-Amz-Copy-Source]
      - match: POST /{bucket}/{key...}
        action: write
        resource: buckets/{bucket}/{key...}
        version: head
        version_in: [X-Amz-Version-Id, <ETag>]
        query: {uploads: string, uploadId: string, x-id: string}
        body: ["*"]
      - match: DELETE /{bucket}/{key...}
        action: delete
        resource: buckets/{bucket}/{key...}
        version: head
        query: {uploadId: string, x-id: string}
