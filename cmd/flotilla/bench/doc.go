// Package bench measures registries that speak the OCI distribution API, side by side, from one
// client.
//
// A run fills a table of workloads by targets. Each cell gets one sample per round. Within a round
// the targets are measured one after the other, and each round starts with a different target.
// Background load, and any effect of one target on the next, thus hits all targets alike. The ratio
// of a target to the first target is computed within each round, and the report shows the median of
// these ratios, which cancels shared noise. An unmeasured warm-up round comes first.
//
// The client must not be the bottleneck. It speaks HTTP/1.1 on its own connections (conn.go): a
// worker writes a request and reads the response in the same goroutine, at less than half the cost
// of net/http's Transport. Content (content.go) is random, and is generated and hashed before the
// clock starts. It is new for each round and target, so a registry can neither compress nor
// deduplicate it. Pulled digests are verified only where a workload says so. One response with a
// wrong status fails its cell permanently, and Run then returns an error.
//
// With Options.HTTP2 it does use that Transport (conn_http2.go), as the common clients do.
//
// A workload (workload.go) is three nested functions: the first sets up a target, the second
// prepares a round, and the third is timed. Everything that is pushed is recorded in the target's
// ledger before the request is sent. The cleanup (cleanup.go) works from the ledger, also after an
// interrupt, within a time limit. Repositories have random names. A registry that cannot delete
// repositories may keep listing them as empty, and most registries free the bytes only at their next
// garbage collection.
package bench
