package rejoin

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

// maxInvitations is how many members one Check of the leader contacts.
const maxInvitations = 8

// inviteUnseenMembers gossips with members that this node has never seen in gossip. If all machines
// that such a member knows were replaced, and its --join addresses too, it cannot find the mesh. But
// its record still has the address of its peer port.
func (s *Service) inviteUnseenMembers(ctx context.Context) {
	var unseen []string
	for _, m := range s.cfg.Catalog.Members() {
		if _, isSeen := s.cfg.Gossip.Addr(m.ID); !isSeen {
			unseen = append(unseen, m.ID)
		}
	}
	rand.Shuffle(len(unseen), func(i, j int) { unseen[i], unseen[j] = unseen[j], unseen[i] })
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var invitations sync.WaitGroup
	for _, id := range s.invitations.Due(unseen, maxInvitations, time.Now()) {
		invitations.Go(func() {
			addr, err := s.cfg.FetchGossipAddr(ctx, id)
			if err == nil && addr != "" { // older versions do not tell the address
				_, err = s.cfg.Gossip.Join(ctx, []string{addr})
			}
			if err != nil {
				s.cfg.Log.Debug("a member that gossip has not found does not answer", "member", id, "error", err)
			}
		})
	}
	invitations.Wait()
}
