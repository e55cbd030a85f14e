package compare

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// Path is the route on the peer port whose requests go to Checker.Serve.
const Path = "/metadata/compare"

type step string

// These are the steps of a round, in order.
const (
	stepAnnounce step = "announce"
	stepCollect  step = "collect"
	stepConclude step = "conclude"
)

// message is a request of the leader.
type message struct {
	Step      step    `json:"step"`
	RequestID string  `json:"requestId"`        // identifies the round and its command
	Level     uint32  `json:"level"`            // the highest that the leader's version supports
	Verdict   verdict `json:"verdict,omitzero"` // for stepConclude
}

// reply is a member's response to a message.
type reply struct {
	Last verdict    `json:"last,omitzero"` // for stepAnnounce
	Hash state.Hash `json:"hash,omitzero"` // for stepCollect
}

// pendingHash is this node's hash for one round. hash and err are valid once done is closed.
type pendingHash struct {
	requestID string
	cancel    context.CancelFunc
	done      chan struct{}
	hash      state.Hash
	err       error
}

func (c *Checker) callMember(ctx context.Context, id string, m message) (r reply, _ error) {
	body, err := json.Marshal(m)
	if err != nil {
		return r, err
	}
	err = peer.Call(ctx, c.cfg.Client, peer.Request{Node: id, Path: Path, Body: bytes.NewReader(body)}, &r)
	return r, err
}

// Serve handles the body of a request to Path, and returns that of the response.
func (c *Checker) Serve(ctx context.Context, body []byte) (json.RawMessage, error) {
	var m message
	err := json.Unmarshal(body, &m)
	if err != nil {
		return nil, oci.ErrUnsupported.Because("unreadable request").Wrap(err)
	}
	if m.Level != state.FeatureLevel {
		return nil, oci.ErrUnsupported.Because("versions with different feature levels do not compare their metadata")
	}
	var r reply
	switch m.Step {
	case stepAnnounce:
		r.Last = c.lastVerdict()
		c.expectHash(m.RequestID)
	case stepCollect:
		r.Hash, err = c.awaitHash(ctx, m.RequestID)
	case stepConclude:
		c.acceptVerdict(m.RequestID, m.Verdict)
	default:
		err = oci.ErrUnsupported.Because("unknown step %q", m.Step)
	}
	if err != nil {
		return nil, err
	}
	return json.Marshal(r)
}

// expectHash joins the round with requestID, and leaves any earlier one.
func (c *Checker) expectHash(requestID string) {
	ctx, cancel := context.WithTimeout(context.Background(), hashTimeout)
	pending := &pendingHash{requestID: requestID, cancel: cancel, done: make(chan struct{})}
	c.mu.Lock()
	if c.pending != nil {
		c.pending.cancel()
	}
	c.pending = pending
	await := c.cfg.State.ExpectHash(requestID)
	c.mu.Unlock()
	computeHash := func(replica context.Context) {
		defer cancel()
		defer context.AfterFunc(replica, cancel)()
		pending.hash, pending.err = await(ctx)
		close(pending.done)
	}
	if !c.cfg.Start(computeHash) {
		cancel()
		computeHash(ctx) // only releases the state
	}
}

func (c *Checker) awaitHash(ctx context.Context, requestID string) (state.Hash, error) {
	c.mu.Lock()
	pending := c.pending
	c.mu.Unlock()
	if pending == nil || pending.requestID != requestID {
		return state.Hash{}, oci.ErrUnavailable.Because("this node has missed the start of the comparison")
	}
	select {
	case <-pending.done:
		return pending.hash, pending.err
	case <-ctx.Done():
		return state.Hash{}, ctx.Err()
	}
}

// acceptVerdict stores v, and schedules the next round in case this node leads then. While findings last, the delay
// doubles: a machine with bad memory must not fetch all metadata over a thin link again and again.
func (c *Checker) acceptVerdict(requestID string, v verdict) {
	c.mu.Lock()
	if v.Index < c.last.Index {
		c.mu.Unlock()
		return
	}
	switch {
	case v.isClean():
		c.delay = roundInterval
	case c.last.isClean():
		c.delay = c.cfg.FirstDelay
	default:
		c.delay = min(2*c.delay, roundInterval)
	}
	c.last = v
	c.dueAt = time.Now().Add(c.delay)
	hasTakenPart := c.pending != nil && c.pending.requestID == requestID // and not the process before a restart
	c.mu.Unlock()
	if hasTakenPart && slices.Contains(v.Outvoted, c.cfg.ID) {
		c.cfg.Replace(fmt.Errorf("its metadata differs from that of the majority at log entry %d", v.Index))
	}
}
