package webhook

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/metadata"
)

// meshView is this node's view of the members at one moment.
type meshView struct {
	leader  string            // UUID; empty if none is known
	members []metadata.Member // sorted by UUID
	alive   []string
}

func (s *Service) viewMesh() meshView {
	return meshView{leader: s.cfg.Catalog.Status().Leader, members: s.cfg.Catalog.Members(), alive: s.cfg.Alive()}
}

// candidatesIn returns the UUIDs of the live members of a zone, in the same order on all nodes.
func (v meshView) candidatesIn(zone string) (ids []string) {
	for _, m := range v.members {
		if m.Zone == zone && slices.Contains(v.alive, m.ID) {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// chooseSender returns the UUID of the node that should send the events of h, or "" if there is none. If h
// has no zone, the leader sends. Otherwise a live member of that zone sends, preferably the cursor's owner.
// No other zone takes over, because the operator has chosen where requests come from.
func (v meshView) chooseSender(h *hook, c cursor) string {
	if h.Zone == "" {
		return v.leader
	}
	switch candidates := v.candidatesIn(h.Zone); {
	case len(candidates) == 0:
		return ""
	case slices.Contains(candidates, c.Owner):
		return c.Owner
	default:
		return candidates[0]
	}
}

func (v meshView) nameOf(id string) string {
	for _, m := range v.members {
		if m.ID == id {
			return m.Name
		}
	}
	return id
}

// slot is this node's part in one webhook. Only Run uses it.
type slot struct {
	revision  uint64 // of the webhook, when the last sender started
	cancel    context.CancelFunc
	result    chan error // receives the sender's error; nil while no sender runs
	notBefore time.Time  // the next sender for this revision starts no earlier

	// The fields below detect a zone's sender that is up but does not work, as on a read-only disk.
	watchedRevision uint64    // of the cursor
	checkedAt       time.Time // when the cursor got that revision, or was last checked for pending events
	wasPending      bool      // result of that check
	isTakingOver    bool
}

// Run starts and stops this node's senders until ctx ends or Stop is called.
func (s *Service) Run(ctx context.Context) {
	s.running.Lock()
	defer s.running.Unlock()
	var tasks sync.WaitGroup
	defer tasks.Wait()
	sendCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	tasks.Go(func() { s.runCursorCleanup(sendCtx) })
	slots := map[string]*slot{} // by the webhook's ID
	ticker := time.NewTicker(s.cfg.Timing.PollInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.stopping:
			return
		case <-ticker.C:
		}
		for _, h := range s.reconcileSlots(ctx, slots) {
			senderCtx, cancel := context.WithCancel(sendCtx)
			result := make(chan error, 1)
			one := slots[h.ID]
			one.revision = h.revision
			one.cancel = cancel
			one.result = result
			tasks.Go(func() {
				defer cancel()
				result <- s.runSender(senderCtx, ctx, h)
			})
		}
	}
}

// Stop makes the senders commit their cursors, and waits until Run has returned. Call it before a planned
// stop, while the node can still write.
func (s *Service) Stop() {
	s.stopOnce.Do(func() { close(s.stopping) })
	s.running.Lock()
	defer s.running.Unlock()
}

// reconcileSlots cancels the senders that must end, and returns the webhooks whose senders must start.
func (s *Service) reconcileSlots(ctx context.Context, slots map[string]*slot) (start []*hook) {
	hooks, err := s.store.load()
	if err != nil || len(hooks)+len(slots) == 0 {
		return nil
	}
	for id, one := range slots {
		if !slices.ContainsFunc(hooks, func(h *hook) bool { return h.ID == id }) {
			one.cancel()
			delete(slots, id)
		}
	}
	view := s.viewMesh()
	for _, h := range hooks {
		if slots[h.ID] == nil {
			slots[h.ID] = &slot{cancel: func() {}}
		}
		one := slots[h.ID]
		s.freeSlotIfSenderEnded(one, h)
		switch isSender := s.isSender(ctx, view, one, h); {
		case one.result != nil && (!isSender || one.revision != h.revision):
			one.cancel()
		case one.result == nil && isSender && (one.revision != h.revision || time.Now().After(one.notBefore)):
			start = append(start, h)
		}
	}
	return start
}

// freeSlotIfSenderEnded frees the slot if its sender has ended.
func (s *Service) freeSlotIfSenderEnded(one *slot, h *hook) {
	select {
	case err := <-one.result:
		s.cfg.Log.Debug("the sender of a webhook has ended", "webhook", h.Name, "error", err)
		one.result = nil
		one.isTakingOver = false
		if errors.Is(err, errCursorLost) && h.Zone != "" { // two nodes that take each other for dead must not displace each other at once
			one.notBefore = time.Now().Add(5 * s.cfg.Timing.LeaseTTL)
		}
	default:
	}
}

// isSender reports whether this node should send for h.
func (s *Service) isSender(ctx context.Context, view meshView, one *slot, h *hook) bool {
	if h.Zone == "" {
		return view.leader == s.cfg.ID
	}
	if !slices.Contains(view.candidatesIn(h.Zone), s.cfg.ID) {
		return false
	}
	c, revision, err := s.store.loadCursor(h)
	if err != nil {
		return false
	}
	if revision != one.watchedRevision || one.checkedAt.IsZero() {
		one.watchedRevision = revision
		one.checkedAt = time.Now()
		one.wasPending = false
		one.isTakingOver = false
	}
	if view.chooseSender(h, c) == s.cfg.ID {
		return true
	}
	if time.Since(one.checkedAt) >= s.cfg.Timing.StallTimeout && !c.IsDisabled {
		pending, _, _ := s.store.countPending(ctx, h, c, 1) // counts none after an error
		one.checkedAt, one.wasPending, one.isTakingOver = time.Now(), pending > 0, pending > 0 && one.wasPending
	}
	return one.isTakingOver
}

// runCursorCleanup periodically deletes the cursors of removed webhooks while this node is the leader, until
// ctx ends.
func (s *Service) runCursorCleanup(ctx context.Context) {
	for backoff.Sleep(ctx, 60*s.cfg.Timing.PollInterval) {
		if s.cfg.Catalog.Status().Leader != s.cfg.ID {
			continue
		}
		if err := s.deleteOrphanedCursors(ctx); err != nil {
			s.cfg.Log.Debug("could not delete the cursors of removed webhooks", "error", err)
		}
	}
}
