// Package health words the state of a mesh for its operator. It holds no state and sends no requests.
//
//	quorum.go    which failures the quorum survives
//	survival.go  which losses pushes survive, and why they are refused
package health
