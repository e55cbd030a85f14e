// Package mirror serves repositories of upstream registries as repositories of this mesh, named
// HOST/NAME. It uses the metadata and the mesh's blobs through small interfaces. Package upstreams
// stores which registries are mirrored, and package mesh/upstream is the registry client.
//
// Begin with mirror.go, where a pull arrives. Follow a tag to coordinator.go, and a blob
// to open.go and fetcher.go. For syncs, begin with internal/syncs.
//
//	upstreams.go          the admin API of upstreams, status warnings, and lookups of names
//	mirror.go             Config, Mirror, and lookups of manifests and blobs
//	open.go               the read of a blob: fetch, open, authorize, record
//	coordinator.go        tag and manifest lookups at the upstream, with cached results and 404s
//	coordinator_messages.go  the requests to a coordinator, and its results
//	coordinator_backoff.go  pausing requests after the upstream has failed
//	coordinator_lists.go  lists of tags and referrers
//	fetcher.go            blob downloads from the upstream
//	fetcher_rank.go       which node downloads a blob
//	fetcher_body.go       a download's priority and rate
//	fetcher_ranges.go     parts of a blob
//	fetcher_state.go      what a job shares with the download in package mesh
//	fetcher_circle.go     downloads of meshes that mirror each other do not wait in a circle
//	fetcher_replicate.go  a background download with durable copies
//	completion.go         fetching the layers of a pulled image that the client did not ask for
//	completion_start.go   telling the coordinator that a pull has started
//	completion_copies.go  further cached copies of a pulled image
//	runtime_pulls.go      a runtime's request for a manifest counts as a pull of the image
//	uncached.go           which listed images lack their layers
//	passthrough.go        serving what the mesh cannot store, without a quorum or with full disks
//	eviction.go           which cached blobs are evicted last
//	provenance*.go        connects package provenance, and verifies blobs at their upstream
//	delta_bases.go        which delta bases an upstream may be offered
//	peers.go              choosing the coordinator; requests to it and to fetchers
//	silence.go            probes of an upstream that does not answer, so that no client waits for it twice
//	failover.go           trying the next node when one fails
//	revocation.go         refusing copies after the upstream has refused the account
//	revocation_private.go which repositories are private at their upstream
//	marks.go              stored sets of repositories and tags
//	upstream_clients.go   this node's registry client for each upstream
//	untagged.go           limits on content that is pulled by digest alone
//	stats.go              statistics and the status of upstreams
//	copier.go             compares an image with what is linked, and copies the rest
//	copier_progress.go    counts the bytes of a blob for a sync, while they arrive
//	copier_tag.go         copies a tag from the upstream
//	copier_attachments.go  its signatures, and the requests that find them
//	copier_slots.go       how many tags are copied at once
//	copier_list.go        copies the images of a site list, from the centre or from what the mesh has
//	copier_list_manifests.go  many of their manifests in one request
//	copier_list_blob.go   downloads for a site list: their rate, and how they are stopped
//	copier_list_slots.go  their turns in the upstream's queue
//	centre.go             how the upstream that is a site's centre differs from others
//	centre_traffic.go     counts the bytes on the connections to that centre
//	attachments.go        how syncs and pins search an upstream for signatures
//	copier_session.go     limits, retries and the pull budget of background copies
//	placements.go         how many blobs of pins and take-overs go to their owners at once
//	pinned.go             manifests and blobs of pinned images
//	links.go              making provisional and permanent links
//	pinned_lookup.go      what pins ask an upstream in order to follow it
//	release.go            removes the provisional links that nothing requires any more
//	release_graph.go      the manifests of a repository, and which blobs they require
//	tag_move.go           a synced or pinned tag moves only when its new image is complete
//	tag_cached.go         a cached tag moves once its new image has been pulled
//	tag_waiting.go        a tag waits until its new image has the upstream's minimum age
//	tag_waiting_images.go  its old image stays whole, and the new one is fetched
//	tag_waiting_end.go    the end of the wait, admissions, and what the status shows
//	tag_recalled.go       a tag that a recall returns to an earlier image
//	tag_recheck.go        lookups that pass the caches, for an export or a command that waits for a tag
//	tag_attachment.go     signature tags that the mesh lacks while the upstream fails
//	tag_platforms.go      which platforms of an index are complete
//	syncs.go              the admin API of syncs, which package syncs implements
//	sync_mesh.go          connects its scheduler to the other nodes and to the copier
//	sync_run.go           one run of a sync: repositories and tags
//	sync_prune.go         tags that the upstream has removed, and why some stay
//	refusal.go            which of an upstream's refusals reach clients as 403
//	blocks.go             images that this mesh or an upstream has blocked
//	takeover.go           the end of a migration: an upstream's repositories become the mesh's own
//	retry.go              retries with exponential back-off
//
// Four parts are packages of their own: internal/syncs stores and schedules syncs, internal/provenance decides which
// repository may use a blob, internal/waiting records what waits for a minimum age, and internal/work has the caches and
// owns the goroutines.
//
// # Which node contacts an upstream
//
// Each upstream has one coordinator: the first node, by rendezvous hashing of the upstream's host,
// that is up and may contact other registries. The other nodes ask it to resolve tags and to fetch
// manifests. Only the coordinator knows when each tag was last checked and how long the upstream
// must be left alone, so many nodes that need one tag cause one request. That state is neither
// replicated nor stored: a new coordinator makes one extra request. Only a new or moved tag is
// written to the Raft log. A coordinator that does not respond, or cannot reach the upstream, is
// skipped for a while.
//
// Each blob has one fetcher: the first node in ring order that is up and may contact other
// registries. For a site's centre, the poller comes first.
// The node that serves the client tells the fetcher to start, and then opens the blob
// in the mesh like any other; the fetcher's copy is readable while it grows. If the fetcher fails,
// the next one resumes from the bytes that other nodes have. A download for one repository never
// shares its result with another repository, which may have a different upstream or different
// permissions there.
//
// Only a node itself knows whether it may contact other registries (--outside). One that may not
// says so when it is asked, and is skipped for a while.
//
// # Syncs
//
// An upstream's coordinator runs its syncs. A run compares each tag at the upstream with the
// mesh's, and copies what is missing, so an interrupted run is simply repeated. Its outcome is
// stored as a setting, which the next coordinator reads. Package mesh/upstream/queue orders its requests,
// and shares the link with clients. A tag moves only when its new image and its
// signatures are complete.
//
// # Referenced and linked blobs
//
// A mirrored manifest is stored with all its blobs marked as possibly absent. They are referenced
// but not linked: clients may read them in this repository, no copies are guaranteed, and they are
// evicted when space is needed. A blob is linked only if it is pinned or synced, or was pushed while
// the upstream was offline. A referenced blob without a link therefore always comes from an
// upstream, because a push of such a manifest would have been refused.
//
// A pin's links are provisional, and go when nothing requires them; see release.go.
//
// # How many tags a sync copies at once
//
// A run copies up to 128 tags at once, from any number of repositories. Fewer run at once of those that are expensive:
//
//   - tags that lack more than 8 MiB or 16 blobs: 8
//   - tags with more than 16 manifests, or more than 128 KiB of them: 6
//   - tags that need a manifest from a registry with a pull limit: 6, with one counted pull at a time
//
// If a repository's first request for referrers shows that the upstream has no such API, a run finds new signatures in
// the tag list. A sync that names its tags in full asks for the referrers tag instead.
//
// # Extending it
//
// Background work starts once for each key through work.Tasks, and moves to the next node through tryNodes.
package mirror
