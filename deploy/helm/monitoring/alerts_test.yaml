# promtool test rules alerts_test.yaml
# Each case lists the alerts that fire at a time: these and no others.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a healthy mesh
    interval: 1m
    input_series:
      - {series: 'flotilla_raft_has_leader{job="m", instance="a"}', values: '1x240'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="b"}', values: '1x240'}
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_members_alive{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_blobs_lost{job="m", instance="a"}', values: '0x240'}
      - {series: 'flotilla_blobs_short{job="m", instance="a"}', values: '0x240'}
      - {series: 'flotilla_blobs_unkept{job="m", instance="a"}', values: '0x240'}
      - {series: 'flotilla_disk_full{job="m", instance="a"}', values: '0x240'}
      - {series: 'flotilla_held_bytes{job="m", instance="a"}', values: '900x240'}
      - {series: 'flotilla_cache_bytes{job="m", instance="a"}', values: '500x240'}
      - {series: 'flotilla_disk_total_bytes{job="m", instance="a"}', values: '1000x240'}
      - {series: 'flotilla_passes_total{job="m", instance="a"}', values: '0+0.1x240'}
      - {series: 'flotilla_blobs_bad_total{job="m", instance="a"}', values: '2x240'}
      - {series: 'flotilla_blobs_unreadable_total{job="m", instance="a"}', values: '0x240'}
      - {series: 'flotilla_pushes_short_total{job="m", instance="a"}', values: '5x240'}
      - {series: 'flotilla_raft_elections_total{job="m", instance="a"}', values: '7x240'}
      - {series: 'flotilla_clock_ahead_seconds{job="m", instance="a"}', values: '-0.2x240'}
      - {series: 'flotilla_audit_log_failing{job="m", instance="a"}', values: '0x240'}
      - {series: 'flotilla_tls_certificate_expiry_timestamp_seconds{job="m", instance="a"}', values: '7776000x240'}
      - {series: 'flotilla_backup_last_timestamp_seconds{job="m", instance="a"}', values: '0x240'}
      - {series: 'flotilla_raft_log_write_seconds_bucket{job="m", instance="a", le="0.008"}', values: '0+100x240'}
      - {series: 'flotilla_raft_log_write_seconds_bucket{job="m", instance="a", le="+Inf"}', values: '0+100x240'}
      - {series: 'flotilla_auth_refused_total{job="m", instance="a", reason="password"}', values: '0+0.1x240'}
      - {series: 'flotilla_http_requests_total{job="m", instance="a", route="blob", status="200"}', values: '0+600x240'}
      - {series: 'flotilla_http_requests_total{job="m", instance="a", route="ready", status="503"}', values: '0+600x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples: []
  - name: no node knows a leader
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="a"}', values: '1x10 0x20'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="b"}', values: '0x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="FlotillaNoLeader"}', value: 1}
  - name: one node is cut off from the leader
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="a"}', values: '1x30'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="b"}', values: '0x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="FlotillaNodeCutOff"}', value: 1}
      - expr: count by (instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{instance="b"}', value: 1}
  - name: one link is broken, and another was for two minutes
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_members_unreachable{job="m", instance="a", to_zone="west"}', values: '0x5 2x25'}
      - {series: 'flotilla_members_unreachable{job="m", instance="a", to_zone="east"}', values: '0x13 1 1 0x15'}
      - {series: 'flotilla_members_unreachable{job="m", instance="b", to_zone="west"}', values: '0x30'}
    promql_expr_test:
      - expr: count by (alertname, instance, to_zone) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="FlotillaLinkBroken", instance="a", to_zone="west"}', value: 1}
  - name: the survival goal is not met, first only as a node that is cut off sees it
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="a"}', values: '1x30'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="b"}', values: '0x7 1x22'}
      - {series: 'flotilla_survival_goal_met{job="m", instance="a"}', values: '1x10 0x20'}
      - {series: 'flotilla_survival_goal_met{job="m", instance="b"}', values: '0x7 1x22'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname="FlotillaGoalNotMet"})
        eval_time: 7m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="FlotillaGoalNotMet"}', value: 1}
  - name: nothing is scraped
    interval: 1m
    input_series:
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="FlotillaNotScraped"}', value: 1}
  - name: blobs are lost, short of copies, and missing at their zone
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_blobs_lost{job="m", instance="a"}', values: '0x60 2x300'}
      - {series: 'flotilla_blobs_short{job="m", instance="a"}', values: '0x60 7x300'}
      - {series: 'flotilla_blobs_unkept{job="m", instance="a"}', values: '0x60 1x300'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples:
          - {labels: '{alertname="FlotillaBlobsLost"}', value: 1}
          - {labels: '{alertname="FlotillaCopiesMissing"}', value: 1}
          - {labels: '{alertname="FlotillaPinsIncomplete"}', value: 1}
  - name: copies of new pushes are always on their way
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_blobs_short{job="m", instance="a"}', values: '9x240'}
      - {series: 'flotilla_blobs_short_seconds{job="m", instance="a"}', values: '20x240'}
      - {series: 'flotilla_blobs_one_zone{job="m", instance="a"}', values: '9x240'}
      - {series: 'flotilla_blobs_one_zone_seconds{job="m", instance="a"}', values: '20x240'}
      - {series: 'flotilla_blobs_counted{job="m", instance="a"}', values: '1x100 0x2 1x140'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4h
        exp_samples: []
  - name: copies do not reach the second zone
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_blobs_short{job="m", instance="a"}', values: '9x240'}
      - {series: 'flotilla_blobs_short_seconds{job="m", instance="a"}', values: '0+60x240'}
      - {series: 'flotilla_blobs_one_zone{job="m", instance="a"}', values: '9x240'}
      - {series: 'flotilla_blobs_one_zone_seconds{job="m", instance="a"}', values: '0+60x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="FlotillaBlobsInOneZone"}', value: 1}
          - {labels: '{alertname="FlotillaCopiesMissing"}', value: 1}
  - name: all holders of some blobs are down
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="a"}', values: '1x30'}
      - {series: 'flotilla_blobs_unavailable{job="m", instance="a"}', values: '0x5 4x25'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="FlotillaBlobsUnavailable"}', value: 1}
  - name: a node that is cut off misses the blobs of the others
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="a"}', values: '1x30'}
      - {series: 'flotilla_raft_has_leader{job="m", instance="b"}', values: '0x30'}
      - {series: 'flotilla_blobs_unavailable{job="m", instance="a"}', values: '0x30'}
      - {series: 'flotilla_blobs_unavailable{job="m", instance="b"}', values: '400x30'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="FlotillaNodeCutOff"}', value: 1}
  - name: a node never finishes its count
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_blobs_counted{job="m", instance="a"}', values: '0x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="FlotillaBlobsNotCounted"}', value: 1}
  - name: a sync is behind, as all nodes know
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_sync_last_success_timestamp_seconds{job="m", instance="a", sync="docker.io/library/alpine"}', values: '-90000x90'}
      - {series: 'flotilla_sync_last_success_timestamp_seconds{job="m", instance="b", sync="docker.io/library/alpine"}', values: '-90000x90'}
      - {series: 'flotilla_sync_behind{job="m", instance="a", sync="docker.io/library/alpine"}', values: '1x90'}
      - {series: 'flotilla_sync_behind{job="m", instance="b", sync="docker.io/library/alpine"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="FlotillaSyncBehind"}', value: 1}
  - name: a sync fails from its first run on
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_sync_behind{job="m", instance="a", sync="hub/app"}', values: '1x90'}
      - {series: 'flotilla_sync_failed_tags{job="m", instance="a", sync="hub/app"}', values: '3x90'}
      - {series: 'flotilla_sync_added_timestamp_seconds{job="m", instance="a", sync="hub/app"}', values: '0x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="FlotillaSyncBehind"}', value: 1}
  - name: the first run of a sync has not ended after a day
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_sync_behind{job="m", instance="a", sync="hub/app"}', values: '0x90'}
      - {series: 'flotilla_sync_failed_tags{job="m", instance="a", sync="hub/app"}', values: '0x90'}
      - {series: 'flotilla_sync_added_timestamp_seconds{job="m", instance="a", sync="hub/app"}', values: '-90000x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="FlotillaSyncBehind"}', value: 1}
  - name: a weekly sync is on time, and a new one is still copying
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_sync_behind{job="m", instance="a", sync="hub/app"}', values: '0x90'}
      - {series: 'flotilla_sync_added_timestamp_seconds{job="m", instance="a", sync="hub/app"}', values: '-900000x90'}
      - {series: 'flotilla_sync_last_success_timestamp_seconds{job="m", instance="a", sync="hub/app"}', values: '-400000x90'}
      - {series: 'flotilla_sync_behind{job="m", instance="a", sync="hub/new"}', values: '0x90'}
      - {series: 'flotilla_sync_added_timestamp_seconds{job="m", instance="a", sync="hub/new"}', values: '0x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: []
  - name: a pin matches no image, as all nodes know
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_pins_incomplete{job="m", instance="a"}', values: '1x240'}
      - {series: 'flotilla_pins_incomplete{job="m", instance="b"}', values: '1x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="FlotillaPinsUnfulfilled"}', value: 1}
  - name: two running images are not held and a machine bypasses the mesh, as the leader knows
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x90'}
      - {series: 'flotilla_running_images{job="m", instance="a"}', values: '43x90'}
      - {series: 'flotilla_running_images_held{job="m", instance="a"}', values: '41x90'}
      - {series: 'flotilla_machines_bypassing_mesh{job="m", instance="a"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="FlotillaMachinesBypassMesh"}', value: 1}
          - {labels: '{alertname="FlotillaRunningImagesNotHeld"}', value: 1}
  - name: a blocked image runs at a site, and a site lacks a running image; in another mesh, its own cluster runs a blocked one
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x90'}
      - {series: 'flotilla_sites_running_blocked{job="m", instance="a"}', values: '2x90'}
      - {series: 'flotilla_sites_running_unstored{job="m", instance="a"}', values: '1x90'}
      - {series: 'flotilla_members{job="n", instance="b"}', values: '3x90'}
      - {series: 'flotilla_running_images_blocked{job="n", instance="b"}', values: '1x90'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - {labels: '{alertname="FlotillaBlockedImageRunning"}', value: 2}
          - {labels: '{alertname="FlotillaSitesRunUnstoredImages"}', value: 1}
  - name: the password of an upstream has expired, which only its coordinator sees
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_upstream_login_refused{job="m", instance="a", upstream="docker.io"}', values: '1x240'}
      - {series: 'flotilla_upstream_login_refused{job="m", instance="b", upstream="docker.io"}', values: '0x240'}
      - {series: 'flotilla_upstream_refused_repositories{job="m", instance="a", upstream="docker.io"}', values: '2x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="FlotillaUpstreamLoginRefused"}', value: 1}
          - {labels: '{alertname="FlotillaUpstreamAccessEnding"}', value: 1}
  - name: one upstream is out of reach of one node, and another for five minutes
    interval: 1m
    input_series:
      - {series: 'flotilla_upstream_unreachable{job="m", instance="a", upstream="docker.io"}', values: '1x40 0x20'}
      - {series: 'flotilla_upstream_unreachable{job="m", instance="b", upstream="docker.io"}', values: '0x60'}
      - {series: 'flotilla_upstream_unreachable{job="m", instance="a", upstream="ghcr.io"}', values: '0x25 1x5 0x30'}
    promql_expr_test:
      - expr: count by (upstream) (ALERTS{alertstate="firing", alertname="FlotillaUpstreamUnreachable"})
        eval_time: 30m
        exp_samples:
          - {labels: '{upstream="docker.io"}', value: 1}
      - expr: count by (upstream) (ALERTS{alertstate="firing", alertname="FlotillaUpstreamUnreachable"})
        eval_time: 45m
        exp_samples: []
  - name: the settings of an upstream do not work
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_upstream_secret_unreadable{job="m", instance="a", upstream="docker.io"}', values: '1x240'}
      - {series: 'flotilla_upstream_anonymous_denied{job="m", instance="a", upstream="docker.io"}', values: '1x240'}
      - {series: 'flotilla_upstream_anonymous_denied{job="m", instance="b", upstream="docker.io"}', values: '1x240'}
      - {series: 'flotilla_upstream_client_certificate_expiry_timestamp_seconds{job="m", instance="a", upstream="docker.io"}', values: '600000x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="FlotillaUpstreamSecretUnreadable"}', value: 1}
          - {labels: '{alertname="FlotillaUpstreamNeedsLogin"}', value: 1}
          - {labels: '{alertname="FlotillaUpstreamCertificateExpires"}', value: 1}
  - name: an upstream is healthy after a short refusal
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_upstream_login_refused{job="m", instance="a", upstream="docker.io"}', values: '0x110 1x5 0x125'}
      - {series: 'flotilla_upstream_refused_repositories{job="m", instance="a", upstream="docker.io"}', values: '0x240'}
      - {series: 'flotilla_upstream_secret_unreadable{job="m", instance="a", upstream="docker.io"}', values: '0x240'}
      - {series: 'flotilla_upstream_anonymous_denied{job="m", instance="a", upstream="docker.io"}', values: '0x240'}
      - {series: 'flotilla_upstream_client_certificate_expiry_timestamp_seconds{job="m", instance="a", upstream="docker.io"}', values: '7776000x240'}
      - {series: 'flotilla_pins_incomplete{job="m", instance="a"}', values: '0x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 115m
        exp_samples: []
  - name: clients ask for a repository that the upstream denies
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_http_requests_total{job="m", instance="a", route="manifest", status="200"}', values: '0+5x60'}
      - {series: 'flotilla_http_requests_total{job="m", instance="a", route="manifest", status="403"}', values: '0+5x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
  - name: one request in twenty fails
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_http_requests_total{job="m", instance="a", route="blob", status="200"}', values: '0+95x60'}
      - {series: 'flotilla_http_requests_total{job="m", instance="a", route="blob", status="503"}', values: '0+5x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="FlotillaErrors"}', value: 1}
  - name: a disk fills up, and another is full
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_held_bytes{job="m", instance="a"}', values: '950x100'}
      - {series: 'flotilla_cache_bytes{job="m", instance="a"}', values: '100x100'}
      - {series: 'flotilla_disk_total_bytes{job="m", instance="a"}', values: '1000x100'}
      - {series: 'flotilla_disk_full{job="m", instance="b"}', values: '1x100'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="FlotillaDiskFillsUp"}', value: 1}
          - {labels: '{alertname="FlotillaDiskFull"}', value: 1}
  - name: a member is down
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_members_alive{job="m", instance="a"}', values: '3x10 2x60'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="FlotillaNodesDown"}', value: 1}
  - name: a disk is damaged and slow
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_blobs_bad_total{job="m", instance="a"}', values: '0x20 3x60'}
      - {series: 'flotilla_blobs_unreadable_total{job="m", instance="a"}', values: '0x80'}
      - {series: 'flotilla_raft_log_write_seconds_bucket{job="m", instance="a", le="0.512"}', values: '0+10x80'}
      - {series: 'flotilla_raft_log_write_seconds_bucket{job="m", instance="a", le="1.024"}', values: '0+100x80'}
      - {series: 'flotilla_raft_log_write_seconds_bucket{job="m", instance="a", le="+Inf"}', values: '0+100x80'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="FlotillaDiskDamage"}', value: 1}
          - {labels: '{alertname="FlotillaDiskSlow"}', value: 1}
  - name: pushes are refused, and elections follow each other
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_pushes_short_total{job="m", instance="a"}', values: '0+2x80'}
      - {series: 'flotilla_raft_elections_total{job="m", instance="a"}', values: '0+0.5x80'}
      - {series: 'flotilla_raft_elections_total{job="m", instance="b"}', values: '0+0.5x80'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="FlotillaElections"}', value: 1}
          - {labels: '{alertname="FlotillaPushesRefused"}', value: 1}
  - name: a node repairs nothing, and its clock is wrong
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_passes_total{job="m", instance="a"}', values: '9x200'}
      - {series: 'flotilla_clock_ahead_seconds{job="m", instance="a"}', values: '-90x200'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="FlotillaClockWrong"}', value: 1}
          - {labels: '{alertname="FlotillaNoRepairs"}', value: 1}
  - name: what operators forget
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x240'}
      - {series: 'flotilla_tls_certificate_expiry_timestamp_seconds{job="m", instance="a"}', values: '1000000x240'}
      - {series: 'flotilla_backup_last_timestamp_seconds{job="m", instance="a"}', values: '-800000x240'}
      - {series: 'flotilla_audit_log_failing{job="m", instance="a"}', values: '1x240'}
      - {series: 'flotilla_apply_failing{job="m", instance="a"}', values: '1x240'}
      - {series: 'flotilla_retention_held_tags{job="m", instance="a"}', values: '412x240'}
      - {series: 'flotilla_auth_refused_total{job="m", instance="a", reason="password"}', values: '0+20x240'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3h
        exp_samples:
          - {labels: '{alertname="FlotillaAuditLogFails"}', value: 1}
          - {labels: '{alertname="FlotillaBackupOld"}', value: 1}
          - {labels: '{alertname="FlotillaCertificateExpires"}', value: 1}
          - {labels: '{alertname="FlotillaConfigurationNotApplied"}', value: 1}
          - {labels: '{alertname="FlotillaLoginsRefused"}', value: 1}
          - {labels: '{alertname="FlotillaRetentionHeld"}', value: 1}
  - name: the text of an alert
    interval: 1m
    input_series:
      - {series: 'flotilla_members{job="m", instance="a"}', values: '3x60'}
      - {series: 'flotilla_disk_full{job="m", instance="a"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 30m
        alertname: FlotillaDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: m, instance: a}
            exp_annotations:
              summary: The disk of a is full, so the node refuses pushes. Pulls still work.
              description: '"flotilla gc --dry-run" shows what can be deleted.'
              remedy: Add disk space or a node, or delete images and run "flotilla gc --deleted --yes".
              manual: docs/guides/images/deleting.md#freeing-disk-space
