package metadata

import (
	"fmt"
	"net/http"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/internal/raftstore"
)

// A read index is only a number, so it proves nothing to a replica whose log has diverged from the leader's
// (raft_inbound.go). Such a replica learns of the leader from a heartbeat, which can arrive long before the
// first entries that reveal the conflict. So each request for a read index, and each stream for them, names the
// last entry that the asker has applied, and the leader refuses it unless its own log agrees. Once is enough
// for a stream, because the asker's later entries come from the same log.

const (
	appliedEntryParam  = "applied"
	appliedEntryFormat = "%d.%d.%d"
	// lacksEntryText is part of the protocol: the asker recognizes the refusal by it.
	lacksEntryText = "the leader lacks entry"
)

// appliedEntry identifies the last command that a replica has applied.
type appliedEntry struct {
	index      uint64
	term       uint64
	appendedAt int64 // Unix nanoseconds; zero if the replica's log no longer has the entry
}

// withAppliedEntry returns path with a query that names this replica's last applied command.
func (c *Catalog) withAppliedEntry(path string) string { return c.lastAppliedEntry().addTo(path) }

func (e appliedEntry) addTo(path string) string {
	return path + "?" + appliedEntryParam + "=" + fmt.Sprintf(appliedEntryFormat, e.index, e.term, e.appendedAt)
}

func (c *Catalog) lastAppliedEntry() appliedEntry {
	last := c.state.Last()
	if w := c.wait; w != nil && w.committed.index >= last.Index && w.committed.term <= w.found.Term {
		return w.committed
	}
	term, appendedAt := c.logs.TermAndAppendTime(last.Index)
	if term == 0 {
		term = last.Term
	}
	return appliedEntry{index: last.Index, term: term, appendedAt: appendedAt}
}

// refuseDivergedAsker returns a handler that passes a request to next, unless it names an applied entry that
// this node's log contradicts.
func (c *Catalog) refuseDivergedAsker(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := c.checkAppliedEntry(r); err != nil {
			writePeerError(w, err)
			return
		}
		next(w, r)
	}
}

func (c *Catalog) checkAppliedEntry(r *http.Request) error {
	param := r.URL.Query().Get(appliedEntryParam)
	if param == "" {
		return nil
	}
	var e appliedEntry
	if _, err := fmt.Sscanf(param, appliedEntryFormat, &e.index, &e.term, &e.appendedAt); err != nil {
		return oci.ErrUnsupported.Because("unreadable request").Wrap(err)
	}
	_, leave, err := c.tasks.enter(r.Context())
	if err != nil {
		return err
	}
	defer leave()
	switch {
	case !c.contradictsEntry(e):
		return nil
	case c.raft.State() != raft.Leader: // a follower may only lag
		return errNotLeader.WithDetail(c.leader())
	}
	c.history.noteNewerMember(newerMember{id: peer.Caller(r.Context()), entry: e})
	return oci.ErrUnavailable.Because("%s %d of term %d, which this node has applied", lacksEntryText, e.index, e.term)
}

// contradictsEntry reports whether this node's log has another entry in the place of e, or ends before it.
// An entry from before the log's start is accepted: the asker catches up only through a snapshot, which
// replaces its state.
func (c *Catalog) contradictsEntry(e appliedEntry) bool {
	term, appendedAt := c.logs.TermAndAppendTime(e.index)
	if term != 0 {
		isSameTime := e.appendedAt == 0 || e.appendedAt == appendedAt
		return term != e.term || !isSameTime
	}
	last := c.state.Last()
	if e.index == last.Index {
		return e.term != last.Term
	}
	return e.index > last.Index || c.isSkippedBySnapshot(e.index)
}

// isSkippedBySnapshot reports whether index lies between the last command of a snapshot and its end, where this node
// has had no command. A rebuilt log begins after such a snapshot.
func (c *Catalog) isSkippedBySnapshot(index uint64) bool {
	metas, _ := c.snaps.ListMeta() // without them, nothing is proved
	return slices.ContainsFunc(metas, func(m raftstore.SnapshotMeta) bool { return m.Applied > 0 && m.Applied < index && index <= m.Index })
}
