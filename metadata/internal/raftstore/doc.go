// Package raftstore keeps what Raft stores on disk: its log, its term and vote, and snapshots of the state.
//
//	fsm.go              adapts the state to raft.FSM
//	log.go              the Raft log on disk, with a watchdog for hung writes
//	log_checksums.go    detects corrupt log entries
//	log_mark.go         a second record of the term and of the end of the log
//	log_meta.go         reads and renews raft-wal's list of segments, with the term and vote
//	log_meta_bounds.go  checks the offsets in that file before bbolt follows them
//	log_readonly.go     opens the log without writing
//	log_synced.go       tells a hole in the log from an unfinished write
//	log_seal.go         finishes a change of segments that a crash has interrupted
//	log_salvage.go      reads the whole entries of a damaged log
//	snapshot_store.go   snapshots on disk
//	snapshot_sink.go    writes one snapshot
//	snapshot_verify.go  detects damaged snapshots, and gives a checkpoint its own files
//	resume.go           changes the log and the snapshots while Raft is not running
//
// It knows nothing of elections, members or the network. Package metadata runs Raft on these stores,
// and decides what follows from a fatal error.
package raftstore
