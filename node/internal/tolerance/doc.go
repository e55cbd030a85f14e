// Package tolerance works out which losses pushes survive. A push needs a quorum of the voters, a
// leader that the member reaches, and enough nodes for the copies of its blobs.
//
//	tolerance.go  Assess: applies each loss to the current state of the mesh
//
// The result is a promise, so every doubt counts against it. For example, a relay may keep pushes
// working across broken links, but a loss is listed only if one voter has direct links to all.
package tolerance
