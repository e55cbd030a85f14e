// Package compare finds members whose state differs although they have applied the same log: after a fault of the
// memory or of the program, which no checksum on the disk reveals.
//
//	checker.go  Checker: the leader's rounds, and the warning; begin here
//	member.go   a member's part in a round
//	verdict.go  who differs, and whether a majority says so
//
// In a round, the leader announces a request ID, and commits a command with that ID which changes nothing. Each member
// hashes its state as it is right after that command. The leader collects the hashes, and sends the verdict to all. A
// member that differs from the majority replaces its metadata; that may be the leader.
//
// A member abstains if it is silent, lags, or runs a version with another feature level. It then neither raises an
// alarm nor ends one.
package compare
