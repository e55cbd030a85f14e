# promtool test rules alerts_warnings_test.yaml
rule_files: [alerts.yaml]
tests:
  - name: a loss stays, pushes fail in bursts, pulls fail once, and a full disk has its own alert
    interval: 1m
    input_series:
      - {series: 'flotilla_warnings{job="m", instance="a", code="recovery-loss", severity="critical"}', values: '1x10'}
      - {series: 'flotilla_warnings{job="m", instance="b", code="recovery-loss", severity="critical"}', values: '0x10'}
      - {series: 'flotilla_warnings{job="m", instance="a", code="pushes-failing", severity="critical"}', values: '1 0 1 0 1 0 1 0 1 0 1'}
      - {series: 'flotilla_warnings{job="m", instance="a", code="pulls-failing", severity="critical"}', values: '0x3 1 1 0x4'}
      - {series: 'flotilla_warnings{job="m", instance="a", code="disk-full", severity="critical"}', values: '1x10'}
    promql_expr_test:
      - expr: count by (code) (ALERTS{alertstate="firing", alertname="FlotillaCriticalWarning"})
        eval_time: 9m
        exp_samples:
          - {labels: '{code="recovery-loss"}', value: 1}
          - {labels: '{code="pushes-failing"}', value: 1}
  - name: a warning outlasts a change of leader, advice raises nothing, and a repair is told at once
    interval: 1m
    input_series:
      - {series: 'flotilla_warnings{job="m", instance="a", code="blocks", severity="warning"}', values: '1x15 0x24'}
      - {series: 'flotilla_warnings{job="m", instance="b", code="blocks", severity="warning"}', values: '0x17 1x22'}
      - {series: 'flotilla_warnings{job="m", instance="a", code="members-down", severity="warning"}', values: '1x40'}
      - {series: 'flotilla_warnings{job="m", instance="a", code="mesh-of-two", severity="info"}', values: '1x40'}
      - {series: 'flotilla_warnings{job="m", instance="b", code="metadata-repaired", severity="info"}', values: '1x40'}
    promql_expr_test:
      - expr: count by (code) (ALERTS{alertstate="firing", alertname="FlotillaWarning"})
        eval_time: 35m
        exp_samples:
          - {labels: '{code="blocks"}', value: 1}
      - expr: count by (instance, severity) (ALERTS{alertstate="firing", alertname="FlotillaMetadataRepaired"})
        eval_time: 1m
        exp_samples:
          - {labels: '{instance="b", severity="warning"}', value: 1}
