// Package mirror has repositories of outside registries as repositories of this
// mesh, called HOST/NAME. It sits above the names (package metadata) and the bytes
// (package mesh) and asks both through small interfaces; package mesh/upstream
// knows how to talk to a registry.
//
// Begin with mirror.go, where a pull arrives. Follow a tag to coordinator.go, and a blob
// to fetcher.go. For syncs, begin with sync_schedule.go.
//
//	upstreams.go          the admin API of upstreams, and lookups in package upstreams
//	mirror.go             Config, Mirror, and pulls of manifests and blobs
//	coordinator.go        tag and manifest lookups at the upstream, with caches and back-off
//	coordinator_lists.go  lists of tags and referrers
//	fetcher.go            blob downloads from the upstream
//	fetcher_replicate.go  a background download with durable copies
//	throttle.go           background downloads yield to clients
//	provenance*.go        which repositories may use a blob that the mesh has
//	delta_bases.go        which delta bases an upstream may be offered
//	peers.go              choosing the coordinator and fetcher, and requests to them
//	failover.go           trying the next node when one fails
//	revocation.go         refusing copies after the upstream has refused the account
//	upstream_clients.go   this node's registry client for each upstream
//	sync_settings.go      adding and removing syncs
//	untagged.go           limits on content that is pulled by digest alone
//	stats.go              statistics and the status of upstreams
//	syncs.go              what is copied by the clock: settings of the mesh too
//	copier.go             compares an image with what is linked, and copies the rest
//	copier_tag.go         copies a tag from the upstream, with its signatures
//	copier_session.go     limits, retries and the pull budget of background copies
//	pinned.go             manifests and blobs of pinned images
//	release.go            unlinks the images that no pin requires any more
//	release_pending.go    stored releases, which outlast restarts and outages
//	tag_move.go           a synced or pinned tag moves only when its new image is complete
//	tag_platforms.go      which platforms of an index are complete
//	sync_schedule.go      which node runs a sync, when, and its status
//	sync_run.go           one run of a sync: repositories, tags and pruning
//	retry.go              retries with exponential back-off
//	singleflight.go       sharing one lookup among concurrent callers; background goroutines
//	ttlcache.go           a bounded cache with expiry
//
// # Who asks outside
//
// For each upstream one node is the coordinator: the first, by rendezvous hashing
// over the upstream's host, of those that are up and may go out. The others ask it
// what a tag names, and for manifests that the mesh lacks. It alone knows when each
// tag was last checked and until when the upstream must not be asked, so that many
// nodes which want one tag cause one request. Nothing of that is agreed on or kept:
// the next coordinator begins with one request more. Only a tag that moved, or is
// new, becomes an entry of the log. A coordinator that gives no answer, or gets none from
// the upstream, is passed by for a while.
//
// For each blob one node is the fetcher: the first in the order of the ring that is
// up and may go out. The node that a client asks has it begin, and then opens the
// blob in the mesh as any other: to that the fetcher's copy is one that grows. Where
// the fetcher goes, the next one is asked, and goes on from what others have. Who waits
// for a blob of one repository learns nothing of how another one fares with the same blob:
// that may have another upstream, or rules of its own there.
//
// Whether a node may go out only it knows (--outside). One that may not says so when
// it is asked, and is passed by for a while.
//
// # Syncs
//
// The coordinator of an upstream runs its syncs. A run compares what each tag names there
// and here, and copies what is missing; so one that was interrupted is simply run again.
// How it ended is a setting, which the next coordinator reads. Requests for syncs are few
// at a time, and blobs that clients wait for go first. A tag moves when its new image is
// whole, with its signatures.
//
// # Names without links
//
// A mirrored manifest is stored with all that it names among what may be absent. So
// its blobs are named, but not linked: they may be read in this repository, nobody is
// promised a copy of them, and they go when room is needed. Only what is pinned or synced
// is linked, or was pushed while the upstream was offline. A blob that an image needs
// and that its repository does not link can only have come here this way, since a push
// would have been refused.
package mirror
