# promtool test rules alerts_bucket_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: an outage of the bucket, one while a member is down, and a short one after which no save runs
    interval: 1m
    input_series:
      - {series: 'flotilla_bucket_up{job="outage", instance="a"}', values: '0x40'}
      - {series: 'flotilla_blobs_unavailable{job="outage", instance="a"}', values: '5x40'}
      - {series: 'flotilla_raft_has_leader{job="outage", instance="a"}', values: '1x40'}
      - {series: 'flotilla_members{job="outage", instance="a"}', values: '3x40'}
      - {series: 'flotilla_members_alive{job="outage", instance="a"}', values: '3x40'}
      - {series: 'flotilla_bucket_up{job="both", instance="a"}', values: '0x40'}
      - {series: 'flotilla_blobs_unavailable{job="both", instance="a"}', values: '5x40'}
      - {series: 'flotilla_raft_has_leader{job="both", instance="a"}', values: '1x40'}
      - {series: 'flotilla_members{job="both", instance="a"}', values: '3x40'}
      - {series: 'flotilla_members_alive{job="both", instance="a"}', values: '2x40'}
      - {series: 'flotilla_warnings{job="outage", instance="a", code="bucket-failing", severity="critical"}', values: '1x40'}
      - {series: 'flotilla_bucket_up{job="unsaved", instance="a"}', values: '0 0 1x38'}
      - {series: 'flotilla_warnings{job="unsaved", instance="a", code="bucket-saves", severity="warning"}', values: '1x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (max_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="FlotillaBucketFailing", job="outage"}', value: 1}
          - {labels: '{alertname="FlotillaBucketFailing", job="both"}', value: 1}
          - {labels: '{alertname="FlotillaBlobsUnavailable", job="both"}', value: 1}
          - {labels: '{alertname="FlotillaNodesDown", job="both"}', value: 1}
          - {labels: '{alertname="FlotillaBucketNotSaved", job="unsaved"}', value: 1}
