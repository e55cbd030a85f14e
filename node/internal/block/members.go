package block

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// confirmTimeout limits the wait for the answer of one member.
const confirmTimeout = 2 * time.Second

// Confirmations tracks which members enforce a withdrawal: a blocked image, a blocked name or a removed account. A
// member does once it has applied the log entry. It is asked only until then, so there is no traffic otherwise.
type Confirmations struct {
	ListOthers func() (members []metadata.Member, aliveIDs []string)
	HasApplied func(ctx context.Context, id string, index uint64) bool

	mu        sync.Mutex
	confirmed map[string]uint64 // the highest entry that each member has confirmed, by ID
}

// ListUnconfirmed returns the sorted names of the members that may lack the log entry at index.
func (c *Confirmations) ListUnconfirmed(ctx context.Context, index uint64) (names []string) {
	members, aliveIDs := c.ListOthers()
	c.mu.Lock()
	pending := slices.DeleteFunc(slices.Clone(members), func(m metadata.Member) bool { return c.confirmed[m.ID] >= index })
	c.mu.Unlock()
	isDown := func(m metadata.Member) bool { return !slices.Contains(aliveIDs, m.ID) }
	answers, _ := peer.Gather(ctx, pending, isDown, confirmTimeout, func(ctx context.Context, m metadata.Member) (bool, error) {
		return c.HasApplied(ctx, m.ID, index), nil
	})
	confirmed := map[string]uint64{} // forgets removed members
	for _, a := range answers {
		if a.Value {
			confirmed[a.Member.ID] = index
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range members {
		confirmed[m.ID] = max(confirmed[m.ID], c.confirmed[m.ID])
		if confirmed[m.ID] < index {
			names = append(names, m.Name)
		}
	}
	c.confirmed = confirmed
	slices.Sort(names)
	return names
}
