// Package lost tells the operator which changes a recovery has left behind, and how to repeat them.
//
//	change.go    the type Change, and the changes of images
//	settings.go  the changes of settings: which of them may withdraw access, and their commands
//	summary.go   the names that go to the other side, and into messages
//	report.go    the whole list as text, with the commands that restore its images
//
// The input is the end of a Raft log, as metadata.Changes.Logged has it. Values are shown only as the audit trail has them,
// which is without secrets. A new kind of setting needs no work here, unless it withdraws access or has a command.
package lost
