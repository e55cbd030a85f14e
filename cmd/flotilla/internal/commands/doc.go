// Package commands builds the tree of all commands, and runs a command line. It also has what is derived from
// the tree: shell completion and man pages. To add a command, list its constructor in root.go.
//
//	root.go               the list of commands, and exit codes; start here
//	bench.go              bench: the flags for package bench
//	version.go            version
//	manual.go             man pages
//	completion.go         shell completion: the scripts
//	completion_values.go  what each argument and flag completes to
//	completion_names.go   the names that completion fetches from the mesh
package commands
