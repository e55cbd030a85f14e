package node

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/lock"
)

// blockRevisionPath is the peer route that returns a member's auth.Authority.BlockRevision.
const blockRevisionPath = "/node/blocked-names"

func (n *Node) serveBlockRevision(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(n.auth.BlockRevision())
}

// blockConfirmations tracks which members enforce all blocked names. It asks a member only until that has
// confirmed the newest block, so it causes no traffic otherwise.
type blockConfirmations struct {
	ownRevision   func() uint64
	listOthers    func() (members []metadata.Member, aliveIDs []string)
	fetchRevision func(ctx context.Context, id string) (uint64, error)

	mu        lock.Mutex
	confirmed map[string]uint64 // the highest revision that each member has reported, by ID
}

func (n *Node) newBlockConfirmations() *blockConfirmations {
	return &blockConfirmations{
		ownRevision: func() uint64 { return n.auth.BlockRevision() },
		listOthers: func() ([]metadata.Member, []string) {
			return slices.DeleteFunc(slices.Clone(n.catalog.Members()), func(m metadata.Member) bool { return m.ID == n.id() }), n.members.Alive()
		},
		fetchRevision: func(ctx context.Context, id string) (revision uint64, err error) {
			err = callMember(ctx, n.memberClient, http.MethodGet, id, blockRevisionPath, nil, &revision)
			return revision, err
		},
	}
}

// listUnconfirmed returns the sorted names of the members that may admit a blocked name.
func (c *blockConfirmations) listUnconfirmed(ctx context.Context) (names []string) {
	ctx, cancel := context.WithTimeout(ctx, selfReportTimeout)
	defer cancel()
	wanted := c.ownRevision()
	members, aliveIDs := c.listOthers()
	revisions := make([]uint64, len(members))
	var wg sync.WaitGroup
	c.mu.Lock()
	for i, m := range members {
		if c.confirmed[m.ID] < wanted && slices.Contains(aliveIDs, m.ID) {
			wg.Go(func() { revisions[i], _ = c.fetchRevision(ctx, m.ID) }) // a member that fails stays unconfirmed
		}
	}
	c.mu.Unlock()
	wg.Wait()

	c.mu.Lock()
	defer c.mu.Unlock()
	confirmed := map[string]uint64{} // forgets removed members
	for i, m := range members {
		confirmed[m.ID] = max(c.confirmed[m.ID], revisions[i])
		if confirmed[m.ID] < wanted {
			names = append(names, m.Name)
		}
	}
	c.confirmed = confirmed
	slices.Sort(names)
	return names
}

func (c *blockConfirmations) listWarnings(ctx context.Context) []string {
	names := c.listUnconfirmed(ctx)
	if len(names) == 0 {
		return nil
	}
	return []string{"members that have not confirmed the newest blocked name, and may still let it pull: " + health.AbbreviateNames(names)}
}
