package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/tasks"
	"github.com/flotilla-registry/flotilla/node/mirror/internal/work"
)

const (
	// recordBatchInterval is the least time between two requests for one node's records, unless a batch is full.
	// A request does not wait for the previous answer, because a pull gives other nodes little time.
	recordBatchInterval = 10 * time.Millisecond
	recordBatchTimeout  = 4 * time.Second
	maxRecordBatchSize  = 128 // digests in one request
)

// recordClient fetches the provenance records of other nodes. Questions that come up together share a request,
// because a sync asks about hundreds of blobs at once, and each would open a connection.
type recordClient struct {
	client     *http.Client
	background *tasks.Group

	mu     sync.Mutex
	latest map[string]*recordBatch // by node ID; at most one entry per member
}

// recordBatch is one request for a node's records.
type recordBatch struct {
	sendAt  time.Time
	digests []digest.Digest // guarded by recordClient.mu until isSent
	isSent  bool            // guarded by recordClient.mu

	done    chan struct{}
	records [][]string // one for each digest; valid after done, if err is nil
	err     error
}

// FetchRecord implements provenance.Peers.
func (c *recordClient) FetchRecord(ctx context.Context, id string, d digest.Digest) ([]string, error) {
	batch, i := c.joinBatch(ctx, id, d)
	if batch == nil {
		return nil, work.ErrStopping
	}
	select {
	case <-batch.done:
	case <-ctx.Done():
		return nil, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}

	switch {
	case batch.err == nil:
		return batch.records[i], nil
	case len(batch.digests) == 1 || errors.Is(batch.err, peer.ErrNoResponse):
		return nil, batch.err
	}
	// The previous version refuses a list, and long records may not fit into one response.
	return c.fetchOne(ctx, id, d)
}

// joinBatch adds d to the next request to the node id, and returns its index there. The batch is nil if this node
// is stopping.
func (c *recordClient) joinBatch(ctx context.Context, id string, d digest.Digest) (batch *recordBatch, index int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	last := c.latest[id]
	if last != nil && !last.isSent && len(last.digests) < maxRecordBatchSize {
		last.digests = append(last.digests, d)
		return last, len(last.digests) - 1
	}

	batch = &recordBatch{sendAt: time.Now(), digests: []digest.Digest{d}, done: make(chan struct{})}
	if last != nil && last.isSent && time.Since(last.sendAt) < recordBatchInterval {
		batch.sendAt = last.sendAt.Add(recordBatchInterval)
	}
	if !c.background.Start(ctx, func(ctx context.Context) { c.sendBatch(ctx, id, batch) }) {
		return nil, 0
	}
	if c.latest == nil {
		c.latest = map[string]*recordBatch{}
	}
	c.latest[id] = batch
	return batch, 0
}

// sendBatch waits until the batch is due, closes it to further questions, and sends it.
func (c *recordClient) sendBatch(ctx context.Context, id string, batch *recordBatch) {
	defer close(batch.done)
	backoff.Sleep(ctx, time.Until(batch.sendAt))

	c.mu.Lock()
	batch.isSent = true
	c.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, recordBatchTimeout)
	defer cancel()
	batch.records, batch.err = c.fetchAll(ctx, id, batch.digests)
}

func (c *recordClient) fetchAll(ctx context.Context, id string, ds []digest.Digest) (records [][]string, err error) {
	if len(ds) == 1 {
		repos, err := c.fetchOne(ctx, id, ds[0])
		return [][]string{repos}, err
	}
	err = peer.Call(ctx, c.client, peer.Request{Node: id, Path: provenancePath, JSON: ds, Idempotent: true}, &records)
	if err == nil && len(records) != len(ds) {
		return nil, peer.ErrBadResponse
	}
	return records, err
}

func (c *recordClient) fetchOne(ctx context.Context, id string, d digest.Digest) (repos []string, err error) {
	err = peer.Call(ctx, c.client, peer.Request{Node: id, Path: provenancePath, JSON: d, Idempotent: true}, &repos)
	return repos, err
}

// answerRecordQuery returns the record of the digest in query or, if that is a list, the record of each digest.
func answerRecordQuery(query json.RawMessage, listRecorded func(digest.Digest) []string) (answer any, err error) {
	var single digest.Digest
	if json.Unmarshal(query, &single) == nil && single.Validate() == nil {
		return listRecorded(single), nil
	}

	var ds []digest.Digest
	if json.Unmarshal(query, &ds) != nil || len(ds) == 0 || len(ds) > maxRecordBatchSize {
		return nil, oci.ErrDigestInvalid
	}
	records := make([][]string, len(ds))
	for i, d := range ds {
		if d.Validate() != nil {
			return nil, oci.ErrDigestInvalid
		}
		records[i] = listRecorded(d)
	}
	return records, nil
}
