package node

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"
)

// purgePath is where a member asks another to delete the blobs that nothing names, however
// new they are.
const purgePath = "/node/purge"

// purgeTime is how long the members may take. The command waits for a minute.
const purgeTime = 45 * time.Second

// DropUnneeded implements api.Dropper.
func (n *Node) DropUnneeded(ctx context.Context) (done Dropped, err error) {
	if done.Links, err = n.catalog.DropUnneeded(ctx); err != nil {
		return done, err
	}
	ctx, cancel := context.WithTimeout(ctx, purgeTime)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for _, m := range n.catalog.Members() {
		asking.Go(func() {
			freed, err := n.purgeAt(ctx, m.ID)
			mu.Lock()
			defer mu.Unlock()
			done.Bytes += freed
			if err != nil {
				n.log.Info("a member did not delete all unused blobs", "member", m.ID, "error", err)
				done.Unfinished = append(done.Unfinished, m.Name)
			}
		})
	}
	asking.Wait()
	slices.Sort(done.Unfinished)
	return done, nil
}

// purgeAt returns how many bytes a member has freed.
func (n *Node) purgeAt(ctx context.Context, id string) (freed int64, err error) {
	if id == n.id() {
		return n.blobs.Purge(ctx, n.catalog.Fence)
	}
	err = ask(ctx, n.memberClient, http.MethodPost, id, purgePath, nil, &freed)
	return freed, err
}

// servePurge answers purgePath.
func (n *Node) servePurge(w http.ResponseWriter, r *http.Request) {
	freed, err := n.purgeAt(r.Context(), n.id())
	if err != nil {
		refuse(w, err)
		return
	}
	_ = json.NewEncoder(w).Encode(freed) // the member that asked is gone
}
