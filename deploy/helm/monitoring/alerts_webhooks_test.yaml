# promtool test rules alerts_webhooks_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a receiver that is down, one that refuses an event, and one that only a cut-off node takes for late
    interval: 1m
    input_series:
      - {series: 'flotilla_webhook_oldest_pending_seconds{job="m", instance="a", webhook="down"}', values: '0+60x30'}
      - {series: 'flotilla_webhook_oldest_pending_seconds{job="m", instance="a", webhook="fine"}', values: '0x30'}
      - {series: 'flotilla_webhook_oldest_pending_seconds{job="m", instance="b", webhook="fine"}', values: '0+60x30'}
      - {series: 'flotilla_webhook_skipped_events_total{job="m", instance="a", webhook="refuses"}', values: '0x15 1x15'}
      - {series: 'flotilla_webhook_missed_events_total{job="m", instance="a", webhook="refuses"}', values: '0x30'}
      - {series: 'flotilla_webhook_skipped_events_total{job="m", instance="a", webhook="fine"}', values: '3x30'}
      - {series: 'flotilla_webhook_missed_events_total{job="m", instance="a", webhook="fine"}', values: '0x30'}
    promql_expr_test:
      - expr: count by (alertname, webhook) (ALERTS{alertstate="firing", alertname=~"FlotillaWebhook.*"})
        eval_time: 12m
        exp_samples: []
      - expr: count by (alertname, webhook) (ALERTS{alertstate="firing", alertname=~"FlotillaWebhook.*"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="FlotillaWebhookBehind", webhook="down"}', value: 1}
          - {labels: '{alertname="FlotillaWebhookLostEvents", webhook="refuses"}', value: 1}
