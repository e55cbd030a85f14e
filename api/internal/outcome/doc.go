// Package outcome tells whether most of a node's recent pushes or pulls fail or hang on the server's side, whatever
// the cause. It has no goroutine and sends nothing: requests record how they end, and the caller that asks
// computes the verdict. A request that succeeds takes no lock and allocates nothing.
//
//	attempt.go   one request in flight, and for how long the server has held it
//	recorder.go  the bounded record of each step of a push or pull
//	verdict.go   the vote
//	reason.go    words an error so that every account may read it
//
// Manifests and blobs vote apart, so that the cheap steps of a push or pull cannot outvote the one that fails. A
// step fails if failures prevail both among its requests and among their distinct subjects. So one client
// that retries one bad image cannot outvote the others, and neither can a few bad images beside a popular one.
package outcome
