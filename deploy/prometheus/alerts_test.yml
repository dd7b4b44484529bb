# What makes each rule of alerts.yml fire, and that nothing does while all is well:
# promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 10s
tests:
  - name: all is well
    interval: 10s
    input_series:
      - {series: 'up{job="writ",instance="n1"}', values: 1x120}
      - {series: 'writ_ready{job="writ",instance="n1"}', values: 1x120}
      - {series: 'writ_raft_failed{job="writ",instance="n1"}', values: 0x120}
      - {series: 'writ_raft_leader{job="writ",instance="n1"}', values: 1x120}
      - {series: 'writ_raft_leader{job="writ",instance="n2"}', values: 0x120}
      - {series: 'writ_state_age_seconds{job="writ",instance="n1"}', values: 0.3x120}
      - {series: 'writ_raft_term{job="writ",instance="n1"}', values: 3x60 4x60}
      - {series: 'writ_raft_disk_full{job="writ",instance="n1"}', values: 0x120}
      - {series: 'writ_disk_free_bytes{job="writ",instance="n1"}', values: 50000000000x120}
      - {series: 'writ_http_requests_total{job="writ",instance="n1",route="POST /v1/tokens",status="200"}', values: 0+10000x120}
      - {series: 'writ_http_requests_total{job="writ",instance="n1",route="POST /v1/tokens",status="401"}', values: 0+1x120}
      - {series: 'writ_http_request_seconds_bucket{job="writ",instance="n1",route="POST /v1/tokens",le="0.5"}', values: 0+100x120}
      - {series: 'writ_http_request_seconds_bucket{job="writ",instance="n1",route="POST /v1/tokens",le="+Inf"}', values: 0+100x120}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 19m}
  - name: WritDown
    interval: 10s
    input_series:
      - {series: 'up{job="writ",instance="n1"}', values: 1x6 0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="WritDown"}', value: 1}]
  - name: WritNotReady
    interval: 10s
    input_series:
      - {series: 'writ_ready{job="writ",instance="n1"}', values: 1x6 0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="WritNotReady"}', value: 1}]
  - name: WritFailed
    interval: 10s
    input_series:
      - {series: 'writ_raft_failed{job="writ",instance="n1"}', values: 0x6 1x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="WritFailed"}', value: 1}]
  - name: WritNoLeader
    interval: 10s
    input_series:
      - {series: 'writ_raft_leader{job="writ",instance="n1"}', values: 1x6 0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="WritNoLeader"}', value: 1}]
  - name: WritStale
    interval: 10s
    input_series:
      - {series: 'writ_state_age_seconds{job="writ",instance="n1"}', values: 0.1x6 5x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="WritStale"}', value: 1}]
  - name: WritLeadershipUnstable
    interval: 10s
    input_series:
      - {series: 'writ_raft_term{job="writ",instance="n1"}', values: 1+1x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="WritLeadershipUnstable"}', value: 1}]
  - name: WritDiskFull
    interval: 10s
    input_series:
      - {series: 'writ_disk_free_bytes{job="writ",instance="n1"}', values: 1000000x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="WritDiskFull"}', value: 1}]
  - name: WritDiskLow
    interval: 10s
    input_series:
      - {series: 'writ_disk_free_bytes{job="writ",instance="n1"}', values: 500000000x90}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{alertname="WritDiskLow"}', value: 1}]
  - name: WritErrors
    interval: 10s
    input_series:
      - {series: 'writ_http_requests_total{job="writ",instance="n1",route="POST /v1/tokens",status="500"}', values: 0+10x90}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{alertname="WritErrors"}', value: 1}]
  - name: WritShedding
    interval: 10s
    input_series:
      - {series: 'writ_http_requests_total{job="writ",instance="n1",route="POST /v1/tokens",status="429"}', values: 0+100x90}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{alertname="WritShedding"}', value: 1}]
  - name: WritManyRefusals
    interval: 10s
    input_series:
      - {series: 'writ_http_requests_total{job="writ",instance="n1",route="POST /v1/tokens",status="401"}', values: 0+100x90}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{alertname="WritManyRefusals"}', value: 1}]
  - name: WritPolicyFails
    interval: 10s
    input_series:
      - {series: 'writ_policy_failures_total{job="writ",instance="n1"}', values: 0+1x30}
      - {series: 'writ_policy_program_missing{job="writ",instance="n2"}', values: 1+0x30}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="WritPolicyFails"}', value: 2}]
  - name: WritRootTokenUsed
    interval: 10s
    input_series:
      - {series: 'writ_root_token_calls_total{job="writ",instance="n1"}', values: 0+0x100 1+0x20}
      - {series: 'writ_root_token_calls_total{job="writ",instance="n2"}', values: 0+0x120}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: [{labels: '{alertname="WritRootTokenUsed"}', value: 1}]
  - name: WritCertificateEnds
    interval: 10s
    input_series:
      - {series: 'writ_public_certificate_expiry_seconds{job="writ",instance="n1"}', values: 86400+0x120}
      - {series: 'writ_public_certificate_expiry_seconds{job="writ",instance="n2"}', values: 0+0x120}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: [{labels: '{alertname="WritCertificateEnds"}', value: 1}]
  - name: WritSlow
    interval: 10s
    input_series:
      - {series: 'writ_http_request_seconds_bucket{job="writ",instance="n1",route="POST /v1/tokens",le="0.5"}', values: 0+1x120}
      - {series: 'writ_http_request_seconds_bucket{job="writ",instance="n1",route="POST /v1/tokens",le="1"}', values: 0+100x120}
      - {series: 'writ_http_request_seconds_bucket{job="writ",instance="n1",route="POST /v1/tokens",le="+Inf"}', values: 0+100x120}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: [{labels: '{alertname="WritSlow"}', value: 1}]
