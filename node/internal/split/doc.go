// Package split finds the changes that a recovery has left on the other side, and makes both sides report them. A zone that
// was only cut off goes on accepting pushes, and two zones may both recover. No rule can prevent either.
//
//	history.go   what two nodes tell each other, and what each concludes
//	service.go   a running node: answers, and looks for the nodes that recoveries have removed
//	removed.go   the replicated list of those nodes, until each has rejoined or is declared gone
//	fenced.go    a fenced node: compares its log before it starts
//
// Nodes of different epochs refuse each other's connections. These requests therefore present no mesh, and need only
// its secret. Apart from its list, the package changes no metadata: it only records losses and comparisons.
package split
