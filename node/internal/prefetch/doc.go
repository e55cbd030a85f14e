// Package prefetch brings images into a zone before a client pulls them, and reports how much of
// an image each zone has. A pin is a stored rule that a zone always holds the matching images. A
// fetch request (flotilla where --fetch) is not stored, and leaves only cached copies.
//
//	prefetch.go            the Service, and what it needs from its node
//	pins.go                storing, validating and normalizing pins
//	pins_protect.go        what pins keep from retention and expiry
//	pin_match.go           which pins cover a blob or an image
//	pin_status.go          whether the images of each pin are complete
//	pin_images.go          pinned images of which the mesh itself lacks a part
//	pin_blocks.go          pinned images that are blocked
//	pin_estimate.go        why blobs are missing, and the time left
//	pin_summary.go         incomplete pins for the mesh's status and the metrics, from the metadata alone
//	site_pins.go           which mirrored images the pins for sites cover
//	site_images.go         the leader links their blobs; which of them are incomplete
//	follow.go              when the leader checks a pin at its upstream
//	follow_check.go        one such check: repositories, tags, and the limits on requests
//	follow_ahead.go        its lookups for several tags at once
//	follow_strays.go       the part of a check for tags such as sha256-HEX that follow no image
//	follow_outcome.go      its stored result, and what that means for the pin's status
//	upstream_manifests.go  fetches the manifests of a mirrored image and of its attachments
//	queue.go               the work queue, with back-off
//	worker.go              fetches pinned images, and releases unpinned ones
//	costly.go              the tasks that run one at a time, because they need much memory
//	fetch_zone.go          one-time requests to fetch an image into a zone
//	fetch_export.go        what the export of a bundle needs from an upstream
//	locate.go              which members hold the parts of an image
//	locate_upstream.go     whether the upstream has further parts
//	locate_progress.go     how much of the missing parts has arrived
//	locate_cache.go        rate-limited locations for the web pages
//	locate_bucket.go       the parts that are saved in the bucket
//
// # How a pin takes effect
//
// The blobs that a pin covers are not stored anywhere; they are looked up in the metadata. Package
// mesh asks Service.PinnedCopies about each blob during its reconciliation, and the blob's keepers in
// the zone (ring.Keepers) fetch a missing one. That pass sees only linked blobs and runs minutes
// apart, so the worker also handles each image as soon as its manifest is stored, and links the
// blobs of mirrored images.
//
// Events only enqueue tasks. Each task compares the current pins with the current metadata, so a
// lost or repeated event does no harm, and it does not matter which node changed a pin. The status
// of a pin uses the same comparison: requiredImages and Mirror.Diff.
//
// The worker's links are provisional. After each change that may leave one without a use, the Raft
// leader's worker removes those that nothing requires, with Mirror.ReleaseUnrequired.
//
// # How a pin follows an upstream
//
// The Raft leader asks the upstream for the pin's tags, and stores their manifests with those of their
// attachments, as a client's pull would. The keepers then fetch the blobs as above. The leader also
// stores a fingerprint of the tags that it has checked. A pin is complete only while the mesh's tags
// have that fingerprint, so a tag that arrives in another way counts once its signatures are known.
//
// # Extending it
//
// A new field of admin.Pin must keep that type comparable, and needs its check and its part of the
// identity in pins.go.
package prefetch
