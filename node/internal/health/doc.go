// Package health words the state of a mesh for its operator. It sends no requests.
//
//	kinds.go     the table of all kinds of warnings
//	remedies.go  what to do about each kind
//	warning.go   sources of warnings, and their collection for the status and the log
//	report.go    the warnings that members tell each other
//	silences.go  the members whose reports are late or missing
//	quorum.go    which failures the quorum survives
//	survival.go  which losses pushes survive, and why they are refused
//
// To add a warning, give it a [Code], a row in [Kinds] and a remedy, add its [Source] to the feature's row in
// package node, and run "make reference". If the scope is a node, every other node then shows it with that
// node's name.
package health
