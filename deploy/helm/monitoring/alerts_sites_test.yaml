# promtool test rules alerts_sites_test.yaml
# These cases last more than a day, so they have a file of their own, in which rules are evaluated less often.
rule_files: [alerts.yaml]
evaluation_interval: 30m
tests:
  - name: forty sites, and one in each kind of trouble
    interval: 4m
    input_series:
      - {series: 'flotilla_sites{job="m", instance="a", state="complete"}', values: '35x410'}
      - {series: 'flotilla_sites{job="m", instance="a", state="waiting"}', values: '1x410'}
      - {series: 'flotilla_sites{job="m", instance="a", state="offline"}', values: '1x410'}
      - {series: 'flotilla_sites{job="m", instance="a", state="failing"}', values: '1x410'}
      - {series: 'flotilla_sites{job="m", instance="a", state="held"}', values: '1x410'}
      - {series: 'flotilla_sites{job="m", instance="a", state="cloned"}', values: '1x410'}
      - {series: 'flotilla_sites{job="m", instance="a", state="pending"}', values: '500x410'}
      - {series: 'flotilla_sites{job="m", instance="b", state="offline"}', values: '1x410'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="FlotillaSitesCloned"}', value: 1}
          - {labels: '{alertname="FlotillaSitesFailing"}', value: 1}
          - {labels: '{alertname="FlotillaSitesHeld"}', value: 1}
          - {labels: '{alertname="FlotillaSitesOffline"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="FlotillaSitesBehind"}', value: 1}
          - {labels: '{alertname="FlotillaSitesCloned"}', value: 1}
          - {labels: '{alertname="FlotillaSitesFailing"}', value: 1}
          - {labels: '{alertname="FlotillaSitesHeld"}', value: 1}
          - {labels: '{alertname="FlotillaSitesOffline"}', value: 1}
  - name: a large fleet with a few sites offline, which waits for its window each day
    interval: 4m
    input_series:
      - {series: 'flotilla_sites{job="m", instance="a", state="complete"}', values: '0x330 9940x10 0x70'}
      - {series: 'flotilla_sites{job="m", instance="a", state="waiting"}', values: '9940x330 0x10 9940x70'}
      - {series: 'flotilla_sites{job="m", instance="a", state="offline"}', values: '60x410'}
      - {series: 'flotilla_sites{job="m", instance="b", state="offline"}', values: '60x410'}
      - {series: 'flotilla_sites{job="m", instance="a", state="held"}', values: '0x410'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 27h
        exp_samples: []
  - name: a site whose trouble and polling node change
    interval: 4m
    input_series:
      - {series: 'flotilla_edge_state{job="m", instance="a", state="disconnected"}', values: '1x9 stale'}
      - {series: 'flotilla_edge_state{job="m", instance="b", state="revoked"}', values: '_x10 1x400'}
      - {series: 'flotilla_edge_incomplete_tags{job="m", instance="a"}', values: '2x410'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="FlotillaEdgeNotFollowing"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="FlotillaEdgeBehind"}', value: 1}
          - {labels: '{alertname="FlotillaEdgeNotFollowing"}', value: 1}
  - name: a site that waits for its window
    interval: 4m
    input_series:
      - {series: 'flotilla_edge_state{job="m", instance="a", state="waiting"}', values: '1x330'}
      - {series: 'flotilla_edge_state{job="m", instance="a", state="failing"}', values: '0x330'}
      - {series: 'flotilla_edge_incomplete_tags{job="m", instance="a"}', values: '2x330'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 22h
        exp_samples: []
  - name: ships that wait for a port, and in another fleet one more that waits for something else
    interval: 4m
    input_series:
      - {series: 'flotilla_sites{job="told", instance="a", state="waiting"}', values: '5x410'}
      - {series: 'flotilla_sites_deferred{job="told", instance="a"}', values: '5x410'}
      - {series: 'flotilla_sites{job="late", instance="a", state="waiting"}', values: '6x410'}
      - {series: 'flotilla_sites_deferred{job="late", instance="a"}', values: '5x410'}
      - {series: 'flotilla_edge_incomplete_tags{job="ship", instance="a"}', values: '2x410'}
      - {series: 'flotilla_edge_deferred{job="ship", instance="a"}', values: '1x410'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 27h
        exp_samples:
          - {labels: '{alertname="FlotillaSitesBehind", job="late"}', value: 1}
  - name: a site that is staged for days
    interval: 4m
    input_series:
      - {series: 'flotilla_edge_state{job="m", instance="a", state="staged"}', values: '1x410'}
      - {series: 'flotilla_edge_incomplete_tags{job="m", instance="a"}', values: '2x410'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Flotilla(Sites|Edge).*"})
        eval_time: 27h
        exp_samples: []
  - name: a first version crosses whole in one fleet, and deltas fail in another
    interval: 4m
    input_series:
      - {series: 'flotilla_sites_update_size_bytes{job="first", instance="a"}', values: '1000x40'}
      - {series: 'flotilla_sites_update_whole_bytes{job="first", instance="a", reason="no_base"}', values: '900x40'}
      - {series: 'flotilla_sites_update_whole_bytes{job="first", instance="a", reason="broken"}', values: '100x40'}
      - {series: 'flotilla_sites_update_size_bytes{job="failing", instance="a"}', values: '1000x40'}
      - {series: 'flotilla_sites_update_whole_bytes{job="failing", instance="a", reason="unknown_encoder"}', values: '900x40'}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="FlotillaSitesWithoutDeltas"})
        eval_time: 2h
        exp_samples:
          - {labels: '{job="failing"}', value: 1}
