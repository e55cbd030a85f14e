// Package fleet makes a mesh the centre of sites: meshes of their own that follow it with one
// revocable credential each. Package sitelist has the protocol.
//
//	centre.go     Centre, its configuration and its goroutines
//	directory.go  the records of sites, tokens and summaries, decoded and in memory
//	sites.go      adding, changing, resuming and removing sites
//	pause.go      pausing sites, and whether they obey
//	link_rules.go waits for an unmetered link, monthly budgets, and the sites that cannot obey them
//	outdated.go   sites whose version is outside the support window
//	tokens.go     reusable tokens
//	enrol.go      enrolment, in batches
//	identity.go   the centre's names, URL, authorities and keys, and which sites use them
//	pins.go       pins for sites, which are a setting of the mesh
//	pins_strict.go  refuses a list that replaces images with absent ones
//	evaluate.go   keeps the results of package offer for all pins current
//	fallbacks.go  which replacements of a blocked image fit into the lists
//	lists.go      a site's list from its pins and rights, and its recent lists
//	losses.go     which sites lose which tags by a change
//	poll.go       long polls, and the encoding of their answers
//	directives.go what all sites are told beside their images
//	sent.go       which lists have left for each site
//	lineage.go    what shows that the centre has returned to a disk snapshot
//	grace.go      how long sites keep unlisted tags, and which are withdrawn
//	grace_deleted.go  deleted images that sites may keep for a rollback
//	manifests.go  the manifests that go with an answer
//	reports.go    what this node has heard from sites, and detection of clones
//	inventories.go  the reports of sites without a link
//	logbooks.go   what package logbook needs to know of sites; the logbooks of inventories
//	summaries.go  stores some of that in Raft, and marks silent sites as offline
//	survey.go     what all nodes have heard
//	survey_use.go the part of that about images in use
//	use.go        the images that sites use beside their lists, which count as pulled
//	use_query.go  which sites serve or run each image, and which are unknown
//	runs.go       which sites run an image or a release, and when that is unknown
//	runs_blocked.go  the sites that run blocked images, or images that they do not store
//	site_set.go   sets of sites, as bits
//	status.go     the state of each site; counts and warnings
//	served.go     what a report proves about one tag or image
//	classes.go    sites that have the same list and serve the same images
//	served_versions.go  what each site serves and gets next, by version tag
//	following.go  when each site will follow a planned change
//	without_image.go  pinned tags for which a site gets no image
//	where.go      which sites serve an image
//	withdrawn.go  which sites still serve an image that was taken back or blocked
//	indirect.go   the sites of sites
//	rollout.go    how far an image has come at the sites, by label
//	cost.go       what updates have taken on the links of sites
//	forecast.go   what sites have, and what they would download for new images
//	blocks.go     which sites have confirmed each block
//	retention.go  the images that sites still need at the centre
//
// # Cost
//
// Each node evaluates all pins from one snapshot, at most once a second and only after a change that
// may concern them. Sites with equal pins and rights share the result. A waiting poll is a goroutine
// with a timer: it reads nothing and sends nothing until its own list changes.
//
// A changed list is entered in Raft before it leaves, for many sites in one entry. Apart from that,
// polls and reports write only the day of a pull, once for each image in use.
// Reports stay in the memory of the node that heard them, and a
// summary is stored when a site's state has changed. Commands ask all nodes. Metrics and warnings use
// only the summaries and this node's memory, so they can be some minutes behind. The readiness of pods is never stored.
//
// # Order
//
// A node sends a list that differs from the site's only after it has caught up with the leader, so a
// lagging node never moves a site back.
package fleet
