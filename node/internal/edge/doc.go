// Package edge is the site's side of a centre and its sites. It makes the mesh's tags follow a site
// list, which package sitelist defines.
//
// Begin with applier.go. The Applier works on every mesh, for polls and bundles alike. A Site, in
// site.go, adds the link to a centre.
//
//	applier.go       Applier, its options and its result
//	accept.go        the order of lists, and the holds after a restore and before a mass removal
//	lineage.go       lists of a centre that has failed over, or returned to a disk snapshot
//	senders.go       a series for each mesh that sends bundles, and the tags that only the centre moves
//	directives.go    which directives are in force after a list
//	ledger.go        which tags and images lists have brought
//	ledger_store.go  the ledger in the mesh's settings
//	pass.go          one attempt to reach the list: groups, switches and progress
//	pass_queue.go    lets recalls and small images pass those that wait for large blobs
//	pass_lane.go     the order of the blobs, and how many are under way
//	pass_copy.go     copies one entry with its attachments
//	pass_confirm.go  waits until images are as durable as pushed ones
//	pass_rollback.go switches to stored images outside the window and the budget
//	pass_reserve.go  keeps the last part of the budget for the groups that fit
//	pass_metered.go  images that wait for an unmetered link, and their deadlines
//	pass_served.go   tags whose images the site does not store
//	pass_pause.go    what a paused site keeps as it is, and when it is staged
//	pass_block.go    the blocks that lists bring, and tags of blocked images
//	pass_recall.go   the groups that leave a blocked image, and so pass a pause, a hold and the limits
//	prune_tags.go    removes the tags that the list has dropped
//	prune_grace.go   keeps them for a grace period, unless they are withdrawn or room is needed
//	prune_images.go  deletes old images, after a week or for room
//	mend_earlier.go  completes or deletes old images that have lost a blob
//	protection.go    what clients and retention may not delete
//	followed.go      which repositories and images the site answers for by itself
//	tag_lists.go     the blocked and held tags that tag lists omit, for version ranges
//	imports.go       records the images of a bundle before its list, and makes room for them
//	reasons.go       why a tag is incomplete
//
//	site.go                Site, its configuration, and the state of its poller
//	election.go            which node polls
//	enrol.go               the site's secret and name
//	centre_client.go       requests to the centre, and why they fail
//	centre_connections.go  their connections, and the loan of one to the copier
//	centre_distance.go     whether the centre is on the site's local network
//	centre_record.go       the centre's names and address, as stored
//	centre_move.go         takes a new URL, authority or key from the centre
//	receive_buffer_*.go    the TCP window of that connection
//	poll.go                long polls, their wait and their retries
//	copy_loop.go           when a pass starts, stops and is repeated
//	copy_room.go           when old images give way to a list, or to other writes
//	schedule.go            windows and budgets, by the centre's clock
//	link_lease.go          the lease during which the link counts as unmetered
//	link_meter.go          splits the traffic between the metered and the unmetered link
//	usage.go               counts the bytes of each day
//	report.go              what the site tells its centre, and when
//	report_deltas.go       which delta a report shows
//	report_blocks.go       confirms a block once all members and sites have it
//	report_sites.go  what a report says of the sites that follow this one
//	use.go                 the images that it runs or serves beside its list
//	report_use.go          when a report names them
//	runs.go                which of the images that it serves are ready in pods
//	report_runs.go         when a change of that is worth a report
//	report_cost.go         records what each update takes on the link, for the reports
//	logbook.go             which node keeps the logbook, its bytes and times, and its way to the centre
//	logbook_views.go       the tags and pods that the logbook records
//	status.go              flotilla edge status, and warnings
//	status_pulls.go        what clients cannot pull, and whether the centre would serve it
//	status_bundles.go      the same for a mesh without a link, and the report in its inventory
//
// # The order of downloads
//
// A change of the list brings up to 16 manifests with it. A site that lacks eight or more others asks for them
// together. It requests each by itself if the centre mirrors the repository, has --audit-pulls or runs 0.10.0, or if a
// proxy does not pass on that request.
//
// Images of a similar size download one after another, with as many blobs under way as the link carries in about two
// seconds, and at least four. They wait for no image of another size, so a small fix passes large images. Recalls come
// first. Running downloads share the site's rate.
//
// In repositories that are new to a site, deltas often do not pay. After 16 such attempts in a row, the site tries only
// one layer in every 2 MiB, until a delta pays again. This applies to layers below 256 KiB, and not to a site with a
// rate or a budget.
//
// # Extending it
//
// A new limit, like the window or the budget, is a field of sitelist.Settings. Package fleet sets it,
// and schedule.go obeys it.
package edge
