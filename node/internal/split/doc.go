// Package split finds the changes that a recovery has left on the other side, and makes both sides report them. A zone that
// was only cut off goes on accepting pushes, and two zones may both recover. No rule can prevent either.
//
//	history.go   what two nodes tell each other, and what each concludes
//	service.go   a running node: answers, and looks for the members that its recovery has removed
//	contacts.go  the nodes of the old side that have connected, but have not compared their logs
//	fenced.go    a fenced node: compares its log before it starts
//
// Nodes of different epochs refuse each other's connections. These requests therefore present no mesh, and need only
// its secret. The package changes no metadata: it only records losses and comparisons.
package split
