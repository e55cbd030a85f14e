// Package node is one running process of a mesh.
//
//	node.go       Start, Stop and Wait, with the order in which all parts start and stop; begin here
//	parts.go      each part opened, with what it needs of the others
//	config.go     what an operator can configure, with defaults and checks
//	identity.go   the data folder: its lock, the node's id, key and mesh
//	mounted.go    refuses an empty folder where a disk should be mounted
//	os_*.go       file locks and descriptors of each system
//
//	join.go       how a node creates a mesh, joins one or returns to it
//	admit.go      the other side: how a member admits a node
//	leave.go      how a node stops being a member
//	displaced.go  a member that was started on an empty data folder
//	recover.go    recovery of a stopped node after permanent loss of quorum
//	address.go    the address that other nodes reach this one at
//
//	public.go     the public port: TLS, and limits on connections
//	access.go     accounts and certificate authorities of clients
//	audit.go      the audit log
//	peers.go      requests between nodes, and which nodes may send them
//	notice.go     time for clients to move before a stop
//
//	names.go      the metadata as package mesh sees it
//	passes.go     the table of background work
//	heal.go       replication, expiry and the check of stored blobs
//	prefetch.go   wiring of package prefetch; compat_prefetch.go has its released methods
//
//	admin.go      drain, remove and garbage collection, for the admin API
//	purge.go      freeing the space of deleted images now
//	upstreams.go  the upstreams, for the admin API; syncs.go the syncs
//	pages.go      what the web pages show of the mesh
//	status.go     the status, which notes.go, votes.go, clocks.go and troubles.go explain in words
//	look.go       what the status needs of the other members
//	lastup.go     when each member was last up
//	about.go      what a member says of itself: version, disk, troubles
//	size.go       numbers of bytes for people
//	ignored.go    warnings of settings that the mesh decides
//	secretfile.go warnings about the file with the mesh's secret
//	lognames.go   names of members in log lines
//	metrics.go    /metrics
//	timings.go    its histograms of latencies, and what operators forget
//	metricport.go a port of its own for /metrics
//	compat.go     released names of types that moved to other packages
//
// Only this package knows all parts of a process: the packages mesh and metadata do not
// import each other, and what one needs of the other is joined in parts.go. Secrets and
// proven connections are in node/trust, files of blobs in node/disk.
package node
