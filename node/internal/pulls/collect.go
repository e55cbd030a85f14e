package pulls

import (
	"context"
	"net/http"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/peer"
)

// FlushPath is the peer route that makes a member commit its pulls.
const FlushPath = "/node/pulls/flush"

// maxParallelFlushes limits the members that Collect asks at once.
const maxParallelFlushes = 32

// FlushHandler returns the handler of FlushPath.
func (r *Recorder) FlushHandler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, request *http.Request) {
		if err := r.Flush(request.Context()); err != nil {
			writeError(w, err)
		}
	}
}

// Collect has every member commit its pulls, and waits until this replica has them. It returns the sorted names
// of the members that did not. Gossip is not asked, because a member that seems down may be serving a zone
// that is cut off.
func (r *Recorder) Collect(ctx context.Context) (unreachable []string, err error) {
	var mu sync.Mutex
	var flushes errgroup.Group
	flushes.SetLimit(maxParallelFlushes)
	for _, m := range r.cfg.Catalog.Members() {
		flushes.Go(func() error {
			if err := r.flushMember(ctx, m.ID); err != nil {
				r.cfg.Log.Debug("a member has not recorded its pulls", "member", m.ID, "error", err)
				mu.Lock()
				defer mu.Unlock()
				unreachable = append(unreachable, m.Name)
			}
			return nil
		})
	}
	_ = flushes.Wait() // the goroutines return no errors
	slices.Sort(unreachable)
	return unreachable, r.cfg.Catalog.Sync(ctx)
}

func (r *Recorder) flushMember(ctx context.Context, id string) error {
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	if id == r.cfg.ID {
		return r.Flush(ctx)
	}
	return peer.Call(ctx, r.cfg.Client, peer.Request{Node: id, Path: FlushPath}, nil)
}
