# promtool test rules alerts_scans_test.yaml
rule_files: [alerts.yaml]
tests:
  - name: a first scan takes an hour in one mesh; in another, the result stays old across a change of leader
    interval: 5m
    input_series:
      - {series: 'flotilla_scan_result_old{job="new", instance="a"}', values: '1x12 0x24'}
      - {series: 'flotilla_scan_result_old{job="old", instance="a"}', values: '1x18 stale'}
      - {series: 'flotilla_scan_result_old{job="old", instance="b"}', values: '_x20 1x16'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="FlotillaScanOld"})
        eval_time: 1h
        exp_samples: []
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="FlotillaScanOld"})
        eval_time: 150m
        exp_samples:
          - {labels: '{job="old"}', value: 1}
