// Package cores shares a node's CPU cores and memory among the deltas that it computes and rebuilds.
//
//	scheduler.go   Scheduler: which task runs, waits or pauses
//	lanes.go       the steps of a delta, and how many of each run at once
//	pipe.go        Pipe: lets a part of a task run ahead on an idle core
//
// # Lanes
//
// A running task holds tens of MiB and a temporary file, so it cannot be put aside for another. Instead, each step has a lane
// for each class of sizes, and one for urgent tasks. A lane runs one task at a time. So a task waits only for others of its own
// class, an urgent one not even for those, and the lanes bound the memory.
//
// If more tasks run than there are cores, the less important ones pause for most of the time, but never for all of it. While
// clients pull, one core is left to them.
package cores
