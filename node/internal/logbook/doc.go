// Package logbook records what a site has served, run and downloaded, and keeps that at its centre.
//
//	book.go          Book and its series; merging, and the part that a centre lacks
//	timeline.go      what was served or ran when, and how that is folded
//	days.go          the bytes of each day, and how they are folded
//	encoding.go      the stored and transmitted form
//	writer.go        turns what a site sees into entries, whatever its clock does
//	keeper.go        stores the site's own book in its mesh
//	archive.go       the books of all sites at a centre: when it asks, writes and forgets
//	query.go         selects sites, and answers what they served and ran
//	query_usage.go   adds up their bytes
//
// # Entries
//
// Each start of the recording, and each jump of the clock, begins a series with a random ID. A series and a second in it
// name an entry. A book takes from another only the times that it has not watched itself. So the same entries may arrive
// twice and in any order, and a replaced machine, a restored site or a clock that was set back never changes what is known.
//
// Only a watched time proves that an image was absent. All else is unknown, and so is whatever was folded.
//
// # Cost
//
// A book has at most MaxSize bytes, with separate allowances for days, tags and pods. A centre keeps no book in memory. It
// adds each day's entries to a small record, and rewrites the large one only when the small one is full.
package logbook
