// Package retention removes the tags that the retention rules do not keep, and tells the expiry of
// untagged images how long each repository keeps them. Package deletion says what must stay whatever its age.
//
//	service.go   Service, its configuration, and its counters; begin here
//	rules.go     the validation of rules, and which one matches
//	decide.go    whether a tag stays, and why
//	store.go     the rules and their progress, as settings of the mesh
//	section.go   the rules in the configuration document
//	survey.go    counts the due tags of all repositories
//	pass.go      the leader's pass, and its deletions
//	pass_batch.go  commits the deletions of many repositories together
//	guard.go     the wait after a change, and the guard against large deletions
//	status.go    what the rules would remove, its confirmation, and warnings
//	space.go     why space is not freed: earlier releases, and the reason of each untagged image
//	explain.go   the reasons in lists of tags, and for one image
//	untagged.go  which untagged images expire
//	migrated.go  the age of the tags of a registry that was taken over
//
// # Replicas agree
//
// Only the leader matches patterns and reads a clock. Its log entry names the tags, and what the choice
// rests on: the state of the settings, each tag's digest and time, and for "newest" the tags of the
// newer images. Every replica checks these when it applies the entry, and deletes all of it or nothing.
//
// # The guard
//
// In ordinary use, a tag goes minutes after it has become due. Many tags that have long been due point
// to a mistake: a wrong rule, an old backup, a leap of all clocks, or a protection that has ended. The
// pass then deletes nothing until an operator confirms their number. A burst of pushes never causes that.
//
// The guard also looks ahead, because names that came together go together, spread over many passes. It
// holds if the coming day would make the mesh smaller by a tenth, and announces that a week before.
//
// # Extending it
//
// A new condition of admin.RetentionRule needs a check in rules.go, its effect in decide.go, and the
// same in the reference implementation of the model test.
package retention
