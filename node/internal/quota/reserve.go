package quota

import (
	"context"
	"slices"
	"sync"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// reservation is the most that a running commit can add to a repository.
type reservation struct {
	repo     string
	bytes    int64
	released chan struct{}
}

// reservations has one entry for each request of this node that is committing under a quota.
type reservations struct {
	mu  sync.Mutex
	all []*reservation
}

func (l *reservations) add(r *reservation) (earlier []*reservation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	earlier = slices.Clone(l.all)
	l.all = append(l.all, r)
	return earlier
}

func (l *reservations) release(r *reservation) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = slices.DeleteFunc(l.all, func(other *reservation) bool { return other == r })
	close(r.released)
}

// Reserve holds room for the manifests while commit runs. If they may not fit beside the commits that are running
// at this node, it first waits for those, and lets check decide on their outcome. So pushes take turns only near
// a limit, and none is refused for the sake of one that fails or shares its layers.
func (s *Service) Reserve(ctx context.Context, repo string, manifests []oci.Manifest, check, commit func() error) error {
	all, err := s.currentQuotas()
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(all, func(q *quota) bool { return q.covers(repo) }) {
		return commit()
	}
	own := &reservation{repo, s.maxGrowth(repo, manifests), make(chan struct{})}
	earlier := s.reserved.add(own) // before the usage is read, so that no commit is missing from both
	defer s.reserved.release(own)
	tight, _, err := s.findExceeded(ctx, repo, func(q *quota, used int64) (int64, bool, error) {
		room := q.Bytes - used - own.bytes
		for _, r := range earlier {
			if room >= 0 && q.covers(r.repo) {
				room -= r.bytes
			}
		}
		return 0, room >= 0, nil
	})
	if tight != nil {
		rivals := slices.DeleteFunc(earlier, func(r *reservation) bool {
			return !slices.ContainsFunc(all, func(q *quota) bool { return q.covers(repo) && q.covers(r.repo) })
		})
		err = s.checkAfter(ctx, rivals, check)
	}
	if err != nil {
		return err
	}
	return commit()
}

// checkAfter calls check once this replica has all that the rivals have committed.
func (s *Service) checkAfter(ctx context.Context, rivals []*reservation, check func() error) error {
	for _, r := range rivals {
		select {
		case <-r.released:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return err
	}
	return check()
}
