// Package schedule decides which bytes of a blob a node fetches next, and from where. It does no I/O and
// reads no clock: package download calls Scheduler.Step with the state of a download, and carries out the Plan.
//
//	scheduler.go     the inputs and outputs; whether the stream runs
//	fetches.go       which ranges are fetched, in which size, and when one is overtaken
//	source.go        the measured rate of a source
//	trial.go         finds out whether more holders or connections are faster
//	trial_stream.go  where a trial fetches beside a stream, and how the stream goes on
//	history.go       what a node remembers of links and slow holders between downloads
//
// A download has a stream, which extends the blob from its start, and any number of fetches of ranges.
// An ordinary pull is only a stream, because that needs one request, can follow a growing copy, and can be a
// delta. A plain stream ends where it meets a fetched range, and fetches bring the rest. They have fixed ends,
// so no byte is lost in transit. The stream starts again after a failed trial, and if no source serves ranges.
//
// Bytes are fetched in this order:
//
//  1. Short reads, all at once, and exactly their bytes.
//  2. Long reads, each piece by piece from its first missing byte.
//  3. Further pieces of long reads, from the other holders or over more connections, if a trial has shown
//     that this is faster.
//  4. What no client waits for, one piece at a time, once no client has waited for a while.
package schedule
