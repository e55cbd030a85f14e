package rejoin

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/flotilla-registry/flotilla/internal/peer"
)

// maxInvitations is how many members one Check of the leader contacts.
const maxInvitations = 8

// inviteUnseenMembers starts gossip with members that this node has never seen in gossip. Such a member
// cannot find the mesh itself if all the machines that it knows, including its --join addresses, were
// replaced. This node can still reach it at the peer address in its member record.
func (s *Service) inviteUnseenMembers(ctx context.Context) {
	var unseen []string
	for _, m := range s.cfg.Catalog.Members() {
		if _, isSeen := s.cfg.Gossip.Addr(m.ID); !isSeen {
			unseen = append(unseen, m.ID)
		}
	}
	rand.Shuffle(len(unseen), func(i, j int) { unseen[i], unseen[j] = unseen[j], unseen[i] })
	due := s.invitations.Due(unseen, maxInvitations, time.Now())
	silent := peer.Broadcast(ctx, due, nil, requestTimeout, func(ctx context.Context, id string) error {
		addr, err := s.cfg.FetchGossipAddr(ctx, id)
		if err == nil {
			_, err = s.cfg.Gossip.Join(ctx, []string{addr})
		}
		return err
	})
	for _, failure := range silent {
		s.cfg.Log.Debug("a member that gossip has not found does not answer", "member", failure.Member, "error", failure.Err)
	}
}
