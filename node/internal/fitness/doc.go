// Package fitness decides whether a load balancer should prefer another node, for /readyz?preferred.
//
//	grade.go    how well a node serves, and when a fault is sustained
//	monitor.go  samples this node, and compares it with the others of its zone
//	clock.go    notices a step of the system's clock
//
// A node yields only to a node that has just told it a strictly better grade. The grade that a node tells is never
// better than the one on which it acts, so the best nodes of a zone never yield. A node that hears no other does not
// yield either: it cannot tell a partition from being the last one.
//
// Grades travel as datagrams of the gossip port. These still pass when the peer port is blocked, large packets are lost,
// or the process has no file descriptor left. Only a node with a fault asks, so a healthy mesh sends none.
//
// Faults are conditions of the node, and never the results of requests. A broken image fails at every node, and a node
// without clients could not learn that it has recovered.
package fitness
