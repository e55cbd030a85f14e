// Package node runs one process of a mesh. It configures, connects, starts and stops the
// components, and manages the node's membership. Start reading at node.go.
//
// Lifecycle and wiring:
//
//	node.go                   Start, Wait and Stop; the order of startup and shutdown
//	readiness.go              whether the node serves pulls, and takes pushes
//	features.go               the list of features, and what each adds to a node
//	wiring.go                 constructs the components and connects them
//	wiring_api.go             connects package api
//	wiring_blobs.go           connects package mesh
//	wiring_core.go            the rows of the status, membership and blobs
//	wiring_admission.go       the metrics and the warning of the admission limit
//	wiring_backup.go          connects package backup
//	wiring_bucket.go          the bucket
//	wiring_diagnostics.go     connects package diagnostics
//	wiring_apply.go           connects package autoapply, and holds clients back for it
//	wiring_disk.go            opens the blob store, and derives the default weight
//	wiring_catalog.go         adapts the metadata catalog for package mesh
//	wiring_mirror.go          connects package mirror
//	wiring_unsafe.go          warns of the stored settings that would be refused as new ones
//	wiring_census.go          connects the packages census and broken
//	wiring_prefetch.go        connects package prefetch
//	wiring_edge.go            connects package edge
//	wiring_survival.go        connects package survival
//	wiring_fleet.go           connects package fleet
//	wiring_logbook.go         connects package logbook, at a centre
//	wiring_forecast.go        connects package forecast
//	wiring_retention.go       connects packages retention and deletion
//	wiring_bundles.go         connects package bundle
//	wiring_rejoin.go          connects package rejoin
//	wiring_strays.go          connects package stray
//	wiring_repair.go          reports repairs of the data directory; chooses the settings of a site's seed
//	wiring_failover.go        connects package failover
//	wiring_reach.go           connects package reach
//	wiring_fitness.go         connects package fitness, and lists the faults for which a node yields its clients
//	wiring_log.go             the metric and the warning of a stalled log
//	wiring_space.go           connects the packages quota and space
//	wiring_signing.go         connects package signing
//	wiring_releases.go        connects package release
//	wiring_blocks.go          connects package block
//	wiring_secrets.go         connects package sealed
//	wiring_running.go         connects package running
//	wiring_findings.go        connects package findings
//	wiring_webhooks.go        connects package webhook
//	background.go             the scheduler of the features' jobs
//	background_repair.go      jobs that expire metadata, and replicate and scrub blobs
//	timing.go                 intervals and timeouts, with and without Config.Quick
//	reload.go                 what a node does on SIGHUP
//	shutdown.go               stops a node that has failed, within a time limit
//	shutdown_delay.go         keeps serving while clients move to other nodes
//
// Configuration and data directory:
//
//	config.go                 settings, defaults and validation
//	config_certificate.go     what makes clients refuse a certificate
//	config_document.go        checks of the file of --apply that need no mesh
//	config_files.go           checks of the files and addresses that the settings name
//	config_edge.go            checks and files of the settings that make the mesh a site
//	config_warnings.go        warnings about flags that have no effect, or are likely mistakes
//	config_unknown.go         settings with unknown names
//	config_secret.go          warnings about the secret file
//	datadir_displaced.go      detects a member that was started on an empty directory
//	datadir_outdated.go       refuses clients on a leader whose directory is an old copy
//	datadir_readonly.go       serves from a read-only or full disk, and restarts when it is writable
//	datadir_expiry.go         remembers across boots that accounts have expired
//	os_*.go                   descriptor limits and access checks of each system
//
// Membership:
//
//	join.go                   creating, joining and rejoining a mesh
//	founding.go               the settings with which a new mesh is created
//	join_admit.go             the member's side of the join protocol
//	feature_level.go          holding the feature level, so that an upgrade can be undone
//	upgrade.go                refuses to run beside old members, and holds work back until all are upgraded
//	leave.go                  leaving after a drain, a removal or a recovery
//	recover.go                offline recovery after permanent loss of quorum
//	recover_rejoin.go         lets a node that a recovery has left out join again
//	recover_loss.go           detects changes that a recovery would discard
//	managed.go                --managed: new identities and recoveries without an operator
//	managed_idle.go           what a managed node answers after a drain
//	address.go                choosing and watching the advertised address
//
// Ports and admin API:
//
//	public_auth.go            accounts and client certificates
//	public_issuer_keys.go     the leader fetches the keys of trusted issuers
//	public_port.go            the listener and server, which can outlive a restart
//	public_audit.go           opens the audit log, and audits the file of --apply
//	peer_port.go              authorization of requests between nodes
//	admin.go                  drain, remove, garbage collection and scrub
//	admin_purge.go            immediate deletion of unreferenced blobs
//
// Status, metrics and log:
//
//	status.go                 builds the status
//	status_collect.go         collects and caches data from all members
//	status_member.go          each member's report of its version, disk and problems
//	status_silent.go          members that are up, but report late or not at all
//	status_headline.go        which warning becomes the health
//	status_warnings.go        assembles the warnings
//	status_warnings_local.go  health checks: full disk, expiring certificate, isolation
//	status_outcomes.go        warns when most pushes or pulls fail
//	status_clocks.go          clock skew
//	status_lastup.go          when each member was last up
//	status_web.go             converts the status for the web pages
//	status_deltas.go          the deltas that this node computes or waits for
//	metrics.go                request metrics and component statistics
//	metrics_declare.go        the functions that declare a metric
//	metrics_census.go         blobs at risk, and what the loss of each zone would cost
//	metrics_warnings.go       all warnings, by code and severity
//	metrics_latency.go        latency histograms
//	metrics_operations.go     elections, backups, the audit log and refused logins
//	metrics_links.go          broken links, and the work as a relay
//	metrics_deltas.go         the queue of deltas, and their stages
//	metrics_edge.go           how a site follows its centre
//	metrics_sites.go          states of the sites that follow this mesh
//	metrics_space.go          space of repositories, and usage of quotas
//	metrics_bucket.go         state, contents and traffic of the bucket
//	metrics_retention.go      what the retention rules remove and hold back
//	metrics_syncs.go          results of syncs
//	metrics_upstreams.go      traffic and problems of upstreams
//	metrics_webhooks.go       progress of webhooks
//	metrics_port.go           optional separate port for /metrics
//	log_names.go              replaces member UUIDs by names in the log
//	config_size.go            sizes with a unit
//
// Most tests start whole nodes. The prefix of a test file names its topic:
//
//	cluster   the harness, and the helpers that several topics use; start at cluster_test.go
//	bucket    layers in a bucket; bucket_fixture_test.go has one in memory
//	access    logins, secrets, the audit log, and who may use each port
//	blobs     uploads, downloads, placement, repair and garbage collection
//	config    settings of a node, the configuration document, and the wiring
//	delta     layers that cross a link as deltas
//	images    pushes and pulls, pins, blocks, deletion and webhooks
//	members   joining and leaving, addresses, broken links and failover
//	mirror    the pull-through cache, syncs and take-overs
//	model     random operations and faults, compared with a model
//	recovery  backups, damaged or outdated disks, and loss of quorum
//	site      centres, their sites, and recalls
//	status    status, warnings, metrics and the log
//
// To add a feature, write a wiring file with its constructor and its row, open it in node.go, and list the
// row in features.go. The row brings its sections, jobs, peer routes, metrics, secrets and warnings.
//
// Only this package knows all components. The packages mesh and metadata do not import each
// other; wiring.go gives each what it needs from the other. Secrets and authenticated
// connections are in node/trust, blob files in node/disk, and pins in node/internal/prefetch.
// The data directory, the limits of ports and the kinds of warnings are in the internal packages datadir,
// port and health.
package node
