// Package link is this node's end of the links between zones. It builds on package peers, and calls nothing above it.
//
// [Links] wraps each body from another zone or an upstream in a [Body], which counts its bytes, keeps the zone's rate
// limit, puts clients first and measures the link. [SilentZones] knows which zones do not answer.
//
// For each pair of zones, one node of the receiving zone is the limiter. It holds the token bucket from which all
// nodes of the zone get their allowances, so the limit applies to their sum, and the limiter's setting is the one
// that counts. A node that cannot reach the limiter uses an equal share of the rate.
//
//	links.go           Links, and the state of one incoming link
//	body.go            bodies that cross a link
//	traffic.go         counts the bytes between zones, by cause
//	limit.go           a zone-wide rate limit for each incoming link, on the buckets of internal/linkqueue
//	priority.go        puts client traffic before background traffic
//	speed.go           the record of a link's speed, which decides whether deltas save time
//	speed_transfer.go  what an ordinary body shows of that speed, apart from TCP's slow start
//	speed_memory.go    the estimate that outlasts idle hours and restarts
//	speed_probe.go     measures a link that no transfer has filled
//	speed_sample.go    the timing of one range of such a probe
//	distance.go        which zones are nearer as sources
//	silence.go         remembers zones that do not answer
package link
