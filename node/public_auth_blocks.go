package node

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/api/peer"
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
	wanted := c.ownRevision()
	members, aliveIDs := c.listOthers()
	c.mu.Lock()
	pending := slices.DeleteFunc(slices.Clone(members), func(m metadata.Member) bool { return c.confirmed[m.ID] >= wanted })
	c.mu.Unlock()
	isDown := func(m metadata.Member) bool { return !slices.Contains(aliveIDs, m.ID) }
	answers, _ := peer.Gather(ctx, pending, isDown, selfReportTimeout, func(ctx context.Context, m metadata.Member) (uint64, error) {
		return c.fetchRevision(ctx, m.ID)
	})
	confirmed := map[string]uint64{} // forgets removed members
	for _, a := range answers {
		confirmed[a.Member.ID] = a.Value
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range members {
		confirmed[m.ID] = max(confirmed[m.ID], c.confirmed[m.ID])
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
