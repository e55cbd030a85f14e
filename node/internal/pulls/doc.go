// Package pulls records the day on which each image was last pulled, so that housekeeping keeps what is in use.
//
//	recorder.go  Recorder: notes pulls in memory, and commits them in batches
//	collect.go   asks all members for the pulls that they have not committed
//	recent.go    Recent: the images that clients are pulling now
//
// # Cost
//
// A node notes an image once a day, and commits it only if no other node has. A further pull costs one lookup in
// a map, and a mesh without pulls writes nothing.
//
// # Pulls that are not in the log yet
//
// A node without a leader keeps its pulls in a file, and commits them later. Before anything is deleted for lack
// of pulls, the leader has every member commit its own, and waits if one cannot. A node that has more pulls than
// it can hold says so, and all images then count as pulled. A crash loses the pulls since the last flush.
package pulls
