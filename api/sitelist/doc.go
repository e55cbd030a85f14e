// Package sitelist is the protocol between a centre and the sites that follow it. Its subject is the
// site list: the tags and digests that a site must hold. The centre computes the list from pins, a
// site polls for it, and a bundle carries it in a file.
//
// The protocol sends state, not events, so a site that missed any number of changes needs only the
// current list. Readers ignore unknown fields.
//
//	list.go       the list, its hash, and how it is decoded and validated
//	diff.go       the difference between two lists
//	manifests.go  the manifests that come with a difference, or many in one response
//	settings.go   when and how fast a site copies
//	link.go       waits for an unmetered link, and budgets by the month
//	grace.go      how long a site serves tags that have left its list
//	lineage.go    whether a list descends from another
//	directives.go what a centre tells all sites beside their images
//	blocks.go     images that no site may serve
//	enrol.go      enrolment, names of sites, and their credentials
//	identity.go   the centre's names, URL, authorities and keys
//	report.go     what a site tells its centre
//	delta.go      the progress of a delta that a site waits for
//	running.go     the summary of what a site's machines run
//	runs.go       which of its images are ready there, and which blocked ones run
//	use.go        the images that a site runs or serves beside its list
//	cost.go       what the last update has taken on a site's link
//	logbook.go    how a site's logbook reaches its centre
//	routes.go     paths, parameters and intervals
package sitelist
