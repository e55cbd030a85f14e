# promtool test rules alerts_retention_test.yaml
rule_files: [alerts.yaml]
tests:
  - name: one pass fails in one mesh, and all passes in another
    interval: 5m
    input_series:
      - {series: 'flotilla_retention_failures_total{job="once", instance="a"}', values: '0x2 1x40'}
      - {series: 'flotilla_retention_failures_total{job="always", instance="a"}', values: '0+0.5x42'}
      - {series: 'flotilla_retention_failures_total{job="always", instance="b"}', values: '0x42'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="FlotillaRetentionFailing"})
        eval_time: 1h
        exp_samples: []
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="FlotillaRetentionFailing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{job="always"}', value: 1}
