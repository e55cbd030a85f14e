# promtool test rules alerts_quotas_test.yaml
rule_files: [alerts.yaml]
tests:
  - name: one quota fills up, and one has room
    interval: 1m
    input_series:
      - {series: 'flotilla_quota_used_bytes{job="m", instance="a", quota="team/**"}', values: '80x10 95x40'}
      - {series: 'flotilla_quota_used_bytes{job="m", instance="b", quota="team/**"}', values: '80x10 95x40'}
      - {series: 'flotilla_quota_limit_bytes{job="m", instance="a", quota="team/**"}', values: '100x51'}
      - {series: 'flotilla_quota_limit_bytes{job="m", instance="b", quota="team/**"}', values: '100x51'}
      - {series: 'flotilla_quota_used_bytes{job="m", instance="a", quota="ci/**"}', values: '95x51'}
      - {series: 'flotilla_quota_limit_bytes{job="m", instance="a", quota="ci/**"}', values: '200x51'}
    promql_expr_test:
      - expr: count by (quota) (ALERTS{alertstate="firing", alertname="FlotillaQuotaNearlyFull"})
        eval_time: 20m
        exp_samples: []
      - expr: count by (quota) (ALERTS{alertstate="firing", alertname="FlotillaQuotaNearlyFull"})
        eval_time: 40m
        exp_samples:
          - {labels: '{quota="team/**"}', value: 1}
