// Package ring places blobs on nodes: it computes which nodes own a blob, and in which
// order to ask nodes for it.
//
// Placement is a pure function of the digest and the list of nodes. It uses no I/O and
// no clock, so every node computes the same result without a lookup.
//
// The method is weighted rendezvous hashing (Thaler and Ravishankar 1998; weights
// after Schindelhauer and Schomaker 2005). Each node gets a pseudo-random score for the
// digest, and the nodes with the lowest scores own the blob. A new node takes its share
// evenly from all others, a removed node's share is spread evenly, and no other blob
// moves. The previous owners of a blob are therefore next in rank, where readers look
// after the owners.
//
// The owners span two zones if there are two. With [Ring.WithZoneSurvival] they are taken
// from each zone in turn. [WriteQuorum] says which copies confirm a push, for both the
// push and the status report.
//
// [Ring.Place] says where the copies belong now. It adds a spare for a second failure domain,
// and lets the next rank stand in for an owner that is full.
//
// The golden vectors in the tests must not change: a different function would move
// every blob of every mesh.
package ring
