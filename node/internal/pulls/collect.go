package pulls

import (
	"context"
	"net/http"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata"
)

// FlushPath is the peer route that makes a member commit its pulls.
const FlushPath = "/node/pulls/flush"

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
	for _, s := range peer.Broadcast(ctx, r.cfg.Catalog.Members(), nil, commitTimeout, r.flushMember) {
		r.cfg.Log.Debug("a member has not recorded its pulls", "member", s.Member.ID, "error", s.Err)
		unreachable = append(unreachable, s.Member.Name)
	}
	slices.Sort(unreachable)
	return unreachable, r.cfg.Catalog.Sync(ctx)
}

func (r *Recorder) flushMember(ctx context.Context, m metadata.Member) error {
	if m.ID == r.cfg.ID {
		return r.Flush(ctx)
	}
	return peer.Call(ctx, r.cfg.Client, peer.Request{Node: m.ID, Path: FlushPath}, nil)
}
