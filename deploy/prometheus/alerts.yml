# Alerting rules for the nodes of an authority: load them with rule_files. The
# scrape's job is assumed to be called writ. docs/operations.md says what to do
# about each.
groups:
  - name: writ
    rules:
      - alert: WritDown
        expr: up{job="writ"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "While no node answers, services deny with stale_revocations once their bound is past."
          runbook: docs/operations.md#writdown
      - alert: WritNotReady
        expr: writ_ready == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot serve"
          description: "Its /readyz says why not."
          runbook: docs/operations.md#writnotready
      - alert: WritFailed
        expr: writ_raft_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has stopped after a fatal error"
          description: "Its log says what, at level ERROR."
          runbook: docs/operations.md#writfailed
      - alert: WritNoLeader
        expr: max by (job) (writ_raft_leader) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "no node leads"
          description: "Nothing can be issued or revoked, and services deny once their bound is past."
          runbook: docs/operations.md#writnoleader
      - alert: WritStale
        expr: writ_state_age_seconds > 2
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "no quorum confirms the state of {{ $labels.instance }}"
          description: "Services that follow it deny with stale_revocations."
          runbook: docs/operations.md#writstale
      - alert: WritLeadershipUnstable
        expr: changes(writ_raft_term[10m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} elections in ten minutes"
          description: "A slow disk, a slow network, or a node without enough CPU."
          runbook: docs/operations.md#writleadershipunstable
      - alert: WritDiskFull
        expr: writ_raft_disk_full == 1 or writ_disk_free_bytes < 64 * 1024 * 1024
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no disk space"
          description: "Below 32 MiB it takes only revocations by operators, and below 8 MiB nothing."
          runbook: docs/operations.md#writdiskfull
      - alert: WritDiskLow
        expr: writ_disk_free_bytes < 1024 * 1024 * 1024
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 1 GiB of disk space"
          description: "The audit log grows until `writ audit archive` moves old records away. A full disk stops issuing."
          runbook: docs/operations.md#writdisklow
      - alert: WritErrors
        expr: sum by (instance, route) (rate(writ_http_requests_total{status=~"5.."}[5m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} fails calls of {{ $labels.route }}"
          description: "Each failure is in its log under the reference that the caller was told."
          runbook: docs/operations.md#writerrors
      - alert: WritShedding
        expr: sum by (instance) (rate(writ_http_requests_total{status="429"}[5m])) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses calls for load"
          description: "Issues are shed first; revocations and leases have lanes of their own."
          runbook: docs/operations.md#writshedding
      - alert: WritPolicyFails
        expr: increase(writ_policy_failures_total[10m]) > 0 or writ_policy_program_missing == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the policy gives no answer on {{ $labels.instance }}"
          description: "Such requests are denied. The node's log has the cause."
          runbook: docs/operations.md#writpolicyfails
      - alert: WritSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(writ_http_request_seconds_bucket{route="POST /v1/tokens"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "one issue in a hundred takes {{ $value | humanizeDuration }} on {{ $labels.instance }}"
          description: "An issue waits for an fsync on a quorum: look at the disks first."
          runbook: docs/operations.md#writslow
      - alert: WritRootTokenUsed
        expr: increase(writ_root_token_calls_total[15m]) > 0 or (writ_root_token_calls_total > 0 unless writ_root_token_calls_total offset 15m)
        for: 0m
        labels: {severity: critical}
        annotations:
          summary: "the root token was used at {{ $labels.instance }}"
          description: "It passes by the identity provider and the policy."
          runbook: docs/operations.md#writroottokenused
      - alert: WritCertificateEnds
        expr: (writ_public_certificate_expiry_seconds > 0) - time() < 2 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the public certificate of {{ $labels.instance }} ends within two days"
          description: "After that, nobody can sign in."
          runbook: docs/operations.md#writcertificateends
      - alert: WritManyRefusals
        expr: sum by (instance) (rate(writ_http_requests_total{status=~"401|403"}[5m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value | humanize }} credentials a second"
          description: "A service with a dead credential, or somebody trying."
          runbook: docs/operations.md#writmanyrefusals
