package state

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"
)

// maxAuditPageBytes is the size of entries after which a page ends early.
const maxAuditPageBytes = 1 << 20

// AuditEntry is an entry of the audit trail.
type AuditEntry struct {
	Number    uint64    // counts from 1; a missing number is an entry that was dropped
	Time      time.Time // log time
	Account   string
	Operation string
	ByAdmin   bool   // selects the lane; see rules_audit.go
	Details   []byte // not interpreted
}

// AuditUsage is the number and size of some entries of the audit trail.
type AuditUsage struct{ Entries, Bytes int64 }

// AuditQuery selects a page of the audit trail.
type AuditQuery struct {
	Before uint64 // only entries with a lower number; 0 starts at the newest
	N      int    // as Page.N
	// Match selects the entries. Their Details are valid only until it returns.
	Match func(AuditEntry) bool
}

// AuditTrail returns entries newest first. A page may be shorter than requested even if more is set, but is not empty then.
func (s *State) AuditTrail(ctx context.Context, q AuditQuery) (entries []AuditEntry, more bool, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return nil, false, err
	}
	defer s.mu.RUnlock()
	prefix := []byte{keyAudit, kindAuditEntry}
	it, err := newPrefixIter(db, prefix)
	if err != nil {
		return nil, false, fmt.Errorf("read audit trail: %w", err)
	}
	from := prefixEnd(prefix)
	n := pageLimit(Page{N: q.N})
	size := int64(0)
	if q.Before > 0 {
		from = auditEntryKey(q.Before)
	}
	for ok := n > 0 && it.SeekLT(from); ok && !more; ok = it.Prev() {
		number, keyErr := parseChangeNumber(it.Key()[len(prefix):])
		v, valueErr := it.ValueAndErr()
		e, decodeErr := decodeAuditEntry(number, v)
		if err = errors.Join(keyErr, valueErr, decodeErr, ctx.Err()); err != nil {
			break
		}
		if !q.Match(e) {
			continue
		}
		more = len(entries) == n || size >= maxAuditPageBytes
		if !more {
			e.Details = bytes.Clone(e.Details)
			entries, size = append(entries, e), size+e.size()
		}
	}
	if err := errors.Join(err, it.Close()); err != nil {
		return nil, false, fmt.Errorf("read audit trail: %w", err)
	}
	return entries, more, nil
}

// MeasureAuditTrail returns the size of the trail, and the number of entries that it has dropped.
func (s *State) MeasureAuditTrail() (kept AuditUsage, dropped int64, err error) {
	db, err := s.acquireDB()
	if err != nil {
		return kept, 0, err
	}
	defer s.mu.RUnlock()
	snap := db.NewSnapshot()
	defer snap.Close()
	admins, adminsErr := getAuditUsage(snap, auditLane(true))
	others, othersErr := getAuditUsage(snap, auditLane(false))
	last, err := loadLastAuditNumber(snap)
	kept = AuditUsage{admins.Entries + others.Entries, admins.Bytes + others.Bytes}
	return kept, int64(last) - kept.Entries, errors.Join(adminsErr, othersErr, err)
}
