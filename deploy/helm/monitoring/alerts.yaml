# Prometheus alerts for a flotilla mesh. The label "job" stands for the mesh. "make reference" writes docs/reference/alerts.md from this file.
# Prometheus takes this file as it is (rule_files); the Helm chart makes a PrometheusRule of it.
groups:
  - name: flotilla
    rules:
      # Clients are affected now.
      - alert: FlotillaNoLeader
        expr: max by (job) (flotilla_raft_has_leader) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The mesh has no leader, so it is read-only. Pushes are refused, and stored images can still be pulled.
          description: '"flotilla status" shows which voters are down or unreachable. A quorum, which is a majority of the voters, must be up.'
          remedy: Start or reconnect the voters that "flotilla status" shows as down. If a whole zone is lost and switched off, run "flotilla failover --to ZONE" with the surviving zone.
          manual: docs/guides/operate/failover.md
      - alert: FlotillaNodeCutOff
        expr: flotilla_raft_has_leader == 0 and on (job) max by (job) (flotilla_raft_has_leader) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} is cut off from the leader, so it refuses pushes and may serve stale tags.'
          description: '"flotilla status" on this node and on the leader shows which links are broken.'
          remedy: Repair the link between this node and the leader. "flotilla status" on both sides names the broken links.
          manual: docs/guides/operate/zones.md#broken-links
      - alert: FlotillaNotScraped
        expr: absent(flotilla_members)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Prometheus gets no metrics of any flotilla node.
          description: All nodes are down, or the scrape configuration is wrong. The page "Targets" of Prometheus shows the reason.
          remedy: Start the nodes, or correct the scrape configuration.
      - alert: FlotillaBlobsLost
        expr: sum by (job) (flotilla_blobs_lost) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} blobs are lost, because no node has a copy. Pulls of their images fail.'
          description: '"flotilla broken" lists these images. Push them again, or roll their tags back.'
          remedy: Push the broken images again, or roll their tags back and delete them.
          manual: docs/guides/operate/failover.md#broken-images
      - alert: FlotillaBlobsUnavailable
        # A node without a leader is cut off, and cannot tell which members are down.
        # While all members are up, a failing bucket is the only cause.
        expr: |
          sum by (job) (flotilla_blobs_unavailable and on (job, instance) flotilla_raft_has_leader == 1) > 0
            unless (min by (job) (flotilla_bucket_up) == 0 and max by (job) (flotilla_members - flotilla_members_alive) == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} blobs are only on members that are down. Pulls of their images fail.'
          description: '"flotilla status" shows which members are down, and "flotilla broken" lists the images.'
          remedy: Start the nodes that are down. If that takes long, push the broken images again or roll their tags back.
          manual: docs/guides/operate/failover.md#broken-images
      - alert: FlotillaBucketFailing
        expr: count by (job) (flotilla_bucket_up == 0)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The S3 bucket is failing on {{ $value }} nodes. Pulls of offloaded images may fail, and the disks may fill up.
          description: '"flotilla bucket status" names the nodes and the cause.'
          remedy: Remove the cause that "flotilla bucket status" gives. Do not delete the affected images, which work again when the bucket does.
          manual: docs/guides/operate/bucket.md
      - alert: FlotillaErrors
        expr: |
          sum by (job) (rate(flotilla_http_requests_total{status=~"5..", route!~"ready|health|metrics|status"}[5m]))
            / sum by (job) (rate(flotilla_http_requests_total{route!~"ready|health|metrics|status"}[5m])) > 0.02
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the requests of clients fail.'
          description: '"flotilla status" shows what is wrong with the mesh. The nodes log each failed request with "error".'
          remedy: Follow the warnings of "flotilla status". The log line of a failed request has the "X-Request-Id" that the client got.
      - alert: FlotillaDiskFull
        expr: flotilla_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} is full, so the node refuses pushes. Pulls still work.
          description: '"flotilla gc --dry-run" shows what can be deleted.'
          remedy: Add disk space or a node, or delete images and run "flotilla gc --deleted --yes".
          manual: docs/guides/images/deleting.md#freeing-disk-space
      # This and FlotillaWarning cover the codes that have no alert of their own. Failing requests are reported in bursts.
      - alert: FlotillaCriticalWarning
        expr: |
          max by (job, code) (max_over_time(
            flotilla_warnings{severity="critical", code!~"blobs-lost|blobs-unavailable|disk-full|no-quorum|isolated|bucket-failing|blocked-running"}[2m])) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The mesh has the critical warning {{ $labels.code }}.
          description: '"flotilla doctor" shows the node, the message and the remedy.'
          remedy: Follow the remedy for the code, which "flotilla doctor" prints.
          manual: docs/reference/warnings.md

      # Clients will be affected unless an operator acts within a day.
      - alert: FlotillaWarning
        # The maximum over time bridges a change of the leader, which exports the warnings of the whole mesh.
        expr: |
          max by (job, code) (max_over_time(flotilla_warnings{severity="warning",
            code!~"members-down|link-broken|survival-goal|disk-failing|certificate-expiry|clock-skew|apply-failing|audit-log",
            code!~"upstream-down|upstream-account|upstream-secret|syncs|pins|running-images|machines-bypass|scan-result|blocked-running|site-running-images",
            code!~"secrets-stolen|secret-rotation|quotas|retention|webhooks|sites|edge|metadata-repaired|bucket-saves"}[5m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The mesh has the warning {{ $labels.code }}.
          description: '"flotilla doctor" shows the node, the message and the remedy.'
          remedy: Follow the remedy for the code, which "flotilla doctor" prints.
          manual: docs/reference/warnings.md
      - alert: FlotillaMetadataRepaired
        expr: flotilla_warnings{code="metadata-repaired"} > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} found its metadata damaged, and has repaired it. Its disk may be failing.'
          description: '"flotilla status" shows what was damaged, and when.'
          remedy: Check the node's disk, and replace it if this recurs.
      - alert: FlotillaNodesDown
        expr: max by (job) (flotilla_members - flotilla_members_alive) > 0
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} members of the mesh are down or unreachable.'
          description: '"flotilla status" shows which ones, and since when.'
          remedy: Start the nodes that "flotilla status" shows as down. Remove a node that will not return with "flotilla remove".
      - alert: FlotillaLinkBroken
        expr: flotilla_members_unreachable > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot connect to {{ $value }} members in zone {{ $labels.to_zone }}, although they are up.'
          description: '"flotilla status" names both ends of each broken link. Check routes, firewalls and the MTU for the peer port.'
          remedy: Open the peer port from this node to that zone.
          manual: docs/guides/operate/zones.md#broken-links
      - alert: FlotillaGoalNotMet
        # A node without a leader is cut off, and cannot tell which members are down.
        expr: min by (job) (flotilla_survival_goal_met and on (job, instance) flotilla_raft_has_leader == 1) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The mesh is set to survive a zone failure, but images pushed now could be lost with one zone.
          description: '"flotilla status" says why, and what to do.'
          remedy: Start the zone or the witness that "flotilla status" shows as down. If it will not return, add another, or run "flotilla settings set survive node".
          manual: docs/guides/operate/high-availability.md
      - alert: FlotillaDiskFillsUp
        expr: (flotilla_held_bytes - flotilla_cache_bytes) / flotilla_disk_total_bytes > 0.8
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is used by blobs that cannot be evicted.'
          description: '"flotilla status" shows the disks of all nodes, and "flotilla gc --dry-run" what can be deleted.'
          remedy: Add disk space or nodes, or remove images.
      - alert: FlotillaCopiesMissing
        # A busy mesh always has copies on their way, so one must have been missing for a while.
        expr: sum by (job) (flotilla_blobs_short) > 0 unless max by (job) (flotilla_blobs_short_seconds) < 600
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} blobs have been under-replicated for two hours.'
          description: '"flotilla status" shows which nodes cannot copy blobs, and why.'
          remedy: 'Follow the reasons in "flotilla status": nodes that are down or full. If there are none, raise "--repair-rate".'
      - alert: FlotillaBlobsInOneZone
        expr: sum by (job) (flotilla_blobs_one_zone) > 0 and max by (job) (flotilla_blobs_one_zone_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} blobs are in one zone only, some for over 15 minutes. They would be lost with that zone.'
          description: '"flotilla status" shows the zone, the members that are down, and the transfers.'
          remedy: Start the nodes of the other zone, repair the link, or raise its "--zone-rate".
      - alert: FlotillaBlobsNotCounted
        expr: flotilla_blobs_counted == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot count the blobs at risk, so lost blobs may go unnoticed.'
          description: '"flotilla status" shows why.'
          remedy: 'Follow the warnings of "flotilla status": the node is not ready, or does not reach other members.'
      - alert: FlotillaPinsIncomplete
        expr: sum by (job) (flotilla_blobs_unkept) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} pinned blobs have been missing at their zone for two hours.'
          description: '"flotilla pin status" shows which pins are incomplete, why, and how long the rest takes.'
          remedy: Follow the reasons in "flotilla pin status". If the link is too slow, pin fewer images, or raise "--zone-rate".
      - alert: FlotillaPinsUnfulfilled
        expr: max by (job) (flotilla_pins_incomplete) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} pins have matched no image, or have been missing images of their upstream, for two hours.'
          description: '"flotilla pin status" shows which pins are incomplete, and why.'
          remedy: 'Follow the reasons in "flotilla pin status": correct the pin''s patterns, push its images, or repair its upstream.'
      - alert: FlotillaRunningImagesNotHeld
        expr: max by (job) (flotilla_running_images - flotilla_running_images_held) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} images that run in Kubernetes are not fully stored in the mesh, so their pods may fail to restart during an outage.'
          description: '"flotilla machines" names them with the cause.'
          remedy: Follow the causes in "flotilla machines".
          manual: docs/guides/operate/running-images.md
      - alert: FlotillaBlockedImageRunning
        expr: max by (job) (flotilla_sites_running_blocked) > 0 or max by (job) (flotilla_running_images_blocked) > 0
        for: 5m # a recall needs some time to replace the pods
        labels: {severity: warning}
        annotations:
          summary: A blocked image still runs.
          description: '"flotilla block list" names the sites and the Kubernetes nodes.'
          remedy: Deploy a good image at the places that "flotilla block list" names, and delete the pods, Jobs and CronJobs that still have the blocked one.
          manual: docs/reference/edge-sites.md#what-runs
      - alert: FlotillaMachinesBypassMesh
        expr: max by (job) (flotilla_machines_bypassing_mesh) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} Kubernetes nodes do not pull through the mesh.'
          description: '"flotilla machines" names them with the cause.'
          remedy: Follow the causes in "flotilla machines", and read the log of flotilla's agent on those Kubernetes nodes.
      - alert: FlotillaQuotaNearlyFull
        expr: max by (job, quota) (flotilla_quota_used_bytes / flotilla_quota_limit_bytes) >= 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The quota {{ $labels.quota }} is {{ $value | humanizePercentage }} used; images that do not fit are refused.
          remedy: Find the images with "flotilla space" and delete some, or raise the quota.
          manual: docs/guides/images/quotas.md
      - alert: FlotillaSyncBehind
        # The second term finds a sync that has never succeeded.
        expr: |
          max by (job, sync) (flotilla_sync_behind) == 1
            or (time() - max by (job, sync) (flotilla_sync_added_timestamp_seconds) > 86400
              unless max by (job, sync) (flotilla_sync_last_success_timestamp_seconds))
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The sync of {{ $labels.sync }} fails, is overdue, or has never been complete.
          description: '"flotilla sync status" shows which tags could not be copied, and why.'
          remedy: Follow the reasons in "flotilla sync status". The last run failed, the next is overdue, or the first has not succeeded within a day.
      - alert: FlotillaWebhookBehind
        # The minimum ignores a node whose own metadata is stale.
        expr: min by (job, webhook) (flotilla_webhook_oldest_pending_seconds) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The webhook {{ $labels.webhook }} has not delivered an event for {{ $value | humanizeDuration }}.
          description: '"flotilla webhook status" shows why.'
          remedy: Follow the reason in "flotilla webhook status", then run "flotilla webhook test NAME". The events are kept meanwhile.
      - alert: FlotillaWebhookLostEvents
        # The totals are replicated, and fall only with a restore or a removal. increase() would count that as a loss.
        expr: max by (job, webhook) (delta(flotilla_webhook_skipped_events_total[1h]) + delta(flotilla_webhook_missed_events_total[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: The webhook {{ $labels.webhook }} has dropped events, so its receiver may not know the current tags.
          description: '"flotilla webhook status" shows how many. The log of the sending node names the events that the receiver refused.'
          remedy: Let the receiver read the current tags again. If it refused the events, check the secret and the format; the sending node's log names each skipped event.
      - alert: FlotillaUpstreamUnreachable
        expr: max by (job, upstream) (flotilla_upstream_unreachable) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.upstream }} is unreachable from at least one node. Cached images are served, but others may fail.'
          description: '"flotilla status" shows the error.'
          remedy: Check the route, the proxy and DNS from the node to the upstream; "flotilla status" has the error. Cached images are served meanwhile.
          manual: docs/guides/mirror/mirror.md#outages
      - alert: FlotillaUpstreamLoginRefused
        expr: max by (job, upstream) (flotilla_upstream_login_refused) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.upstream }} rejects the credentials of the mesh. Pulls of uncached private images fail now, and pulls of cached ones will fail later.'
          description: '"flotilla upstream list" shows the answer of the registry.'
          remedy: Enter a new password with "flotilla upstream set HOST --password-stdin".
      - alert: FlotillaUpstreamAccessEnding
        expr: max by (job, upstream) (flotilla_upstream_refused_repositories) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.upstream }} denies the mesh access to {{ $value }} private repositories. After one day, the mesh stops serving its cached copies too.'
          description: '"flotilla status" shows since when.'
          remedy: Give the mesh's account access to these repositories again, within a day.
          manual: docs/guides/mirror/mirror.md#outages
      - alert: FlotillaUpstreamSecretUnreadable
        expr: max by (job, upstream) (flotilla_upstream_secret_unreadable) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The mesh cannot decrypt its password or client key for {{ $labels.upstream }}, so it cannot download from that upstream.
          description: '"flotilla upstream list" says what to enter again.'
          remedy: Run "flotilla upstream set HOST" with "--password-stdin" or "--client-key". This is needed after a restore into a new mesh.
          manual: docs/guides/operate/backup.md
      - alert: FlotillaUpstreamNeedsLogin
        expr: max by (job, upstream) (flotilla_upstream_anonymous_denied) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Clients without a login cannot pull images of {{ $labels.upstream }}, so they bypass the mesh or fail.
          description: '"flotilla status" shows the pattern that the access policy lacks.'
          remedy: Allow anonymous pulls. If all clients log in, run "flotilla upstream set HOST --expect-login".
          manual: docs/guides/mirror/mirror.md#access-to-mirrored-images
      - alert: FlotillaUpstreamCertificateExpires
        expr: min by (job, upstream) (flotilla_upstream_client_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The client certificate for {{ $labels.upstream }} expires in {{ $value | humanizeDuration }}.
          description: '"flotilla status" shows the date.'
          remedy: Run "flotilla upstream set HOST" with a new "--client-cert".
      - alert: FlotillaDiskDamage
        expr: increase(flotilla_blobs_bad_total[1d]) + increase(flotilla_blobs_unreadable_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} found damaged blobs on its disk. It replaces them from other nodes.'
          description: The log of the node names the files, and that of the kernel the errors of the disk.
          remedy: 'Replace the disk: "flotilla drain" moves the blobs to other nodes, and removes this one permanently.'
      - alert: FlotillaPushesRefused
        expr: sum by (job) (increase(flotilla_pushes_short_total[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The mesh refuses pushes because too few nodes can store a copy.
          description: '"flotilla status" shows which nodes are down or full.'
          remedy: Start nodes that are down, or free disk space on those that are full.
      - alert: FlotillaElections
        expr: sum by (job) (increase(flotilla_raft_elections_total[15m])) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The leader of the mesh changes often. Each election interrupts pushes for some seconds.
          description: The panels "Raft log write latency" and "Raft commit latency" of the dashboard show whether a disk or a link is slow.
          remedy: Compare the Raft latencies in the dashboard. Move the voters away from slow disks and links ("--voter=false").
      - alert: FlotillaDiskSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(flotilla_raft_log_write_seconds_bucket[10m]))) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync a write. If it gets slower, the mesh may lose its leader.
          description: '"iostat -x 1" on the machine shows how busy the disk is.'
          remedy: Move other programs off the disk, or the node to a faster one.
      - alert: FlotillaNoRepairs
        expr: increase(flotilla_passes_total[1h]) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has not checked its blobs for an hour, so it repairs nothing.'
          description: '"flotilla status" shows why. The log of the node has the errors.'
          remedy: Read the errors in the node's log, and restart the node.
      - alert: FlotillaClockWrong
        expr: abs(flotilla_clock_ahead_seconds) > 60
        for: 20m
        labels: {severity: warning}
        annotations:
          summary: The clock of {{ $labels.instance }} is wrong by {{ $value | humanizeDuration }}. Logins fail if it is wrong by 5 minutes or more.
          description: '"chronyc tracking" or "timedatectl" on the machine shows whether the clock is synchronised.'
          remedy: Synchronise the clock with NTP.
      - alert: FlotillaCertificateExpires
        expr: flotilla_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The TLS certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: '"flotilla status" shows the certificates of all nodes.'
          remedy: Renew the certificate. Nodes reload the files by themselves.
      - alert: FlotillaSecretsStolen
        expr: max by (job) (sum by (job, instance) (flotilla_secrets_open{state=~"stolen|unknown"})) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} members, encrypted values or sites still use a stolen secret, or have not confirmed its replacement.'
          description: '"flotilla secret status" says what to replace.'
          remedy: Replace what "flotilla secret status" lists. The alert starts after you have declared a theft.
          manual: SECURITY.md#if-a-node-was-stolen
      # A change of the secret restarts every node three times, which may take hours.
      - alert: FlotillaSecretChangeUnfinished
        expr: max by (job) (flotilla_secrets_open{state=~"rotating|unreadable"}) > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: The rotation of the mesh's secret has been unfinished for a day. Members or encrypted values still use the old secret.
          description: '"flotilla secret status" names them.'
          remedy: Finish the rotation on every member, and follow the actions in "flotilla secret status".
          manual: SECURITY.md#changing-the-secret
      - alert: FlotillaBackupOld
        expr: time() - max by (job) (flotilla_backup_last_timestamp_seconds) > 8 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The last backup of the mesh was taken {{ $value | humanizeDuration }} ago.
          description: The log of the machine that runs "flotilla backup" shows why it stopped.
          remedy: Run "flotilla backup", and repair the job that does. The alert needs a first backup. Later ones count only with blobs.
      - alert: FlotillaBucketNotSaved
        expr: max by (job) (max_over_time(flotilla_warnings{code="bucket-saves"}[5m])) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Saving to the S3 bucket fails, has missed three runs, or is not allowed to delete old data.
          description: '"flotilla bucket status" says which. The log of "flotilla bucket save --watch" has the errors.'
          remedy: Remove the cause that "flotilla bucket status" gives, and keep "flotilla bucket save --watch" running.
          manual: docs/guides/operate/bucket.md
      - alert: FlotillaScanOld
        expr: max by (job) (max_over_time(flotilla_scan_result_old[10m])) == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: The result of the vulnerability scan is old, missing or unreadable, its database is old, or most scans have failed.
          description: '"flotilla status" says which. The log of the job that runs "flotilla scan" shows why.'
          remedy: Repair the job that scans, or the updates of its database. "scanning.warnAfter" sets the age.
          manual: docs/guides/images/scanning.md
      - alert: FlotillaLoginsRefused
        expr: sum by (job) (increase(flotilla_auth_refused_total[15m])) > 100
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The mesh refused {{ $value | humanize }} logins in 15 minutes.
          description: The audit log (--audit-log) shows the accounts and the addresses.
          remedy: Look up account and address in the audit log. Often a machine has an old password.
          manual: docs/guides/access/audit.md#the-audit-log
      - alert: FlotillaConfigurationNotApplied
        expr: flotilla_apply_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot apply its configuration file.'
          description: flotilla status shows the line and the reason.
          remedy: Correct the file of "--apply" at the line that "flotilla status" names.
          manual: docs/reference/configuration.md#applying-a-file-from-a-node
      - alert: FlotillaRetentionHeld
        expr: max by (job) (flotilla_retention_held_tags) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Retention deletes nothing until you confirm a mass deletion.
          description: flotilla retention status lists the tags.
          remedy: Check what is eligible for deletion in "flotilla retention status", then confirm the number or change the rules.
          manual: docs/guides/images/retention.md#the-guard-against-mass-deletion
      - alert: FlotillaRetentionFailing
        # The leader runs a pass every ten minutes, so one that succeeds again ends the alert within half an hour.
        expr: sum by (job) (increase(flotilla_retention_failures_total[30m])) > 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: Retention runs have been failing for two hours, so old tags are not deleted.
          description: The leader's log has the cause, such as clocks that differ.
          remedy: Read the cause in the leader's log. If the voters' clocks differ, synchronise them with NTP.
      - alert: FlotillaAuditLogFails
        expr: flotilla_audit_log_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot write its audit log. The lines are lost.'
          description: The log of the node shows the error.
          remedy: Free disk space for the file, or restart the program that reads it.

      # At a centre. In a large fleet some site is always offline or behind, so these two wait for more than 1 % of the sites.
      - alert: FlotillaSitesOffline
        expr: |
          sum by (job) (max by (job, state) (flotilla_sites{state="offline"}))
            > 0.01 * sum by (job) (max by (job, state) (flotilla_sites{state!="pending"}))
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} sites are offline, and get no new images.'
          description: '"flotilla edge list --state offline" shows them.'
          remedy: Check the power and the links of these sites. Remove those that will not return with "flotilla edge remove".
      - alert: FlotillaSitesBehind
        expr: |
          sum by (job) (max by (job, state) (flotilla_sites{state=~"copying|waiting|unknown"}))
            - (max by (job) (flotilla_sites_deferred) or 0 * max by (job) (flotilla_sites))
            > 0.01 * sum by (job) (max by (job, state) (flotilla_sites{state!="pending"}))
        for: 26h # longer than the wait for a window or a daily budget
        labels: {severity: warning}
        annotations:
          summary: 'Sites have been out of sync for more than a day. {{ $value }} are missing desired images now.'
          description: '"flotilla edge list --state copying,waiting,unknown" shows what is missing.'
          remedy: Widen the download window, raise the bandwidth limit or the daily budget, or pin fewer images.
      - alert: FlotillaSitesFailing
        expr: max by (job) (flotilla_sites{state="failing"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} sites fail to download their desired images.'
          description: '"flotilla edge list --state failing" shows the causes.'
          remedy: 'Follow the reason in "flotilla edge show NAME": enlarge the site''s disk, pin fewer images, or push the image again.'
      - alert: FlotillaSitesRunUnstoredImages
        expr: max by (job) (flotilla_sites_running_unstored) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} sites run images that they do not store, so their pods may fail to restart while offline.'
          description: '"flotilla edge list" names the sites that run images which they do not store.'
          remedy: Pin these images for the site. "flotilla edge show NAME" says why each is missing.
          manual: docs/reference/edge-sites.md#what-runs
      - alert: FlotillaSitesHeld
        expr: max by (job) (flotilla_sites{state="held"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} sites do not apply a suspicious change of their desired tags until you approve it.'
          description: '"flotilla edge list --state held" shows why. "flotilla edge resume" approves the change.'
          remedy: Check the tags and pins, then run "flotilla edge resume".
          manual: docs/guides/edge/edge.md#after-a-restore
      # A first version has no base, and a fast link needs no delta, so these reasons do not count.
      - alert: FlotillaSitesWithoutDeltas
        expr: |
          max by (job) (sum by (job, instance) (flotilla_sites_update_whole_bytes{reason=~"unknown_encoder|unreadable_base|busy|broken|disk_full"}))
            > 0.5 * max by (job) (flotilla_sites_update_size_bytes)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'Deltas have failed for most of the latest site updates, so {{ $value | humanize1024 }}B of layers were downloaded in full.'
          description: '"flotilla edge list --cost" names the layers, with their reasons and remedies.'
          remedy: Follow the remedy that "flotilla edge list --cost" gives for each layer.
          manual: docs/guides/edge/rollouts.md#know-the-cost-first
      - alert: FlotillaSitesCloned
        expr: max by (job) (flotilla_sites{state="cloned"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} sites appear to be cloned, because several machines use the same site credential.'
          description: '"flotilla edge list --state cloned" shows them.'
          remedy: Run "flotilla edge add NAME --replace", and enrol each machine with its own token. If you made no copy, treat the site as stolen.
          manual: SECURITY.md#if-a-site-was-stolen

      # At a site. Without the labels "state" and "instance", a change of the cause or of the polling node does not restart the wait.
      - alert: FlotillaEdgeNotFollowing
        expr: max by (job) (flotilla_edge_state{state=~"held|failing|disconnected|revoked|enrolling"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The site is not syncing with its centre. It still serves the images that it has.
          description: '"flotilla edge status" at the site shows why.'
          remedy: Follow the reason in "flotilla edge status". For an hour, the site has been held, failing, disconnected, revoked or enrolling.
          manual: docs/guides/edge/edge-site.md#status-and-metrics
      - alert: FlotillaEdgeBehind
        expr: |
          max by (job) (flotilla_edge_incomplete_tags) > 0
            unless max by (job) (flotilla_edge_state{state="staged"}) == 1
            unless max by (job) (flotilla_edge_deferred) == 1
        for: 26h
        labels: {severity: warning}
        annotations:
          summary: 'The site has been out of sync for more than a day. {{ $value }} desired tags are incomplete now.'
          description: '"flotilla edge status" at the site shows them, with the reasons.'
          remedy: Follow the reasons in "flotilla edge status". Desired tags have been incomplete for 26 hours.
