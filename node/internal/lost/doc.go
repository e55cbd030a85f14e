// Package lost tells the operator which changes a recovery has left behind, and how to repeat them.
//
//	change.go    the type Change, and the changes of images
//	settings.go  the changes of settings: which of them may withdraw access, and their commands
//	recipes.go   the commands and flags that set the fields of each kind of setting
//	fields.go    the fields of a stored setting
//	summary.go   the names that go to the other side, and into messages
//	report.go    the whole list as text, with the commands that restore its images
//
// The input is the end of a Raft log, as metadata.Changes.Logged has it. Values are shown as the audit trail has them, which
// is without secrets, and in commands only if a recipe lists their field. A kind of setting or a field that this package does
// not know is left to the operator, and the report says so.
package lost
