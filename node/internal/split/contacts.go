package split

import (
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/failover"
)

// comparisonTimeout is how long a node of an earlier epoch has to compare its log, or to rejoin, after it has connected.
const comparisonTimeout = time.Minute

// maxContacts limits Contacts.
const maxContacts = 4096

// Contacts remembers the nodes of earlier epochs that have connected. One that loses its link again
// exits without a report of its changes. The zero value is ready for use.
type Contacts struct {
	mu sync.Mutex
	// connectedAt is the first connection of each node, by UUID. It is zero once the node is accounted for.
	connectedAt map[string]time.Time
}

// NoteConnection records that the node id has connected.
func (c *Contacts) NoteConnection(id string) { c.storeContact(id, time.Now()) }

// markAccountedFor records that the changes of the node id need no further report.
func (c *Contacts) markAccountedFor(id string) { c.storeContact(id, time.Time{}) }

func (c *Contacts) storeContact(id string, at time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connectedAt == nil {
		c.connectedAt = map[string]time.Time{}
	}

	_, isKnown := c.connectedAt[id]
	if (isKnown && at.IsZero()) || (!isKnown && len(c.connectedAt) < maxContacts) {
		c.connectedAt[id] = at
	}
}

func (c *Contacts) isOverdue(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := c.connectedAt[id]
	return !at.IsZero() && time.Since(at) > comparisonTimeout
}

// reportSilentReturn records a loss if the removed member n has connected, but has not compared its log.
func (s *Service) reportSilentReturn(n failover.Node, from failover.LogPosition) {
	if !s.Contacts.isOverdue(n.ID) {
		return
	}

	err := s.Catalog.RecordLoss(metadata.Loss{
		ID: NameLoss(from.Epoch), From: from.Time(), NodeID: n.ID, NodeName: n.Name,
		Cause: n.Name + ", which the recovery left out, has run again without comparing its changes: start it with this version",
	})
	if err == nil {
		s.Contacts.markAccountedFor(n.ID)
	}
}
