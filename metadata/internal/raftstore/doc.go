// Package raftstore keeps what Raft stores on disk: its log, its term and vote, and snapshots of the state.
//
//	fsm.go             adapts the state to raft.FSM
//	log.go             the Raft log on disk, with a watchdog for hung writes
//	log_checksums.go   detects corrupt log entries
//	log_readonly.go    opens the log on a disk that takes no writes
//	snapshot_store.go  snapshots on disk
//	snapshot_sink.go   writes one snapshot
//	repair.go          makes the state, the log and the snapshots consistent before Raft starts
//
// It knows nothing of elections, members or the network. Package metadata runs Raft on these stores,
// and decides what follows from a fatal error.
package raftstore
