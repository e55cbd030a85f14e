// Package syncs stores the syncs of a mesh, and decides which node runs each of them, and when. It copies nothing:
// package mirror gives each Run a Copier.
//
// An upstream's coordinator runs its syncs. The outcome of a run is stored as a setting, so that any node can report it,
// and the next coordinator does not repeat it. A run that is stopped leaves no outcome, and is simply repeated.
//
//	scheduler.go  Scheduler: starts the runs that are due, and stops obsolete ones; begin here
//	run.go        Run: the status of one run, and how it ends
//	outcome.go    the stored result of a run, and how a loss or a request outdates it
//	status.go     which syncs are running or behind
//	store.go      Store: reads the syncs
//	settings.go   adds, changes and removes them
//	takeover.go   whether they have copied all of an upstream
//	plan.go       Plan: a validated sync, and what it selects
//	filter.go     patterns of tags, ranges of versions, and the newest
//	hours.go      the hours in which a sync may run
//
// # Extending it
//
// A new field of admin.Sync needs a check in plan.go or filter.go, and a line for diffs in settings.go.
package syncs
