package fleet

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var (
	errStopping = oci.ErrUnavailable.Because("this node is stopping")
	errRevoked  = oci.ErrUnauthorized.Because("the site's credential was revoked")
)

// AwaitListOrDirectives implements api.Fleet.
func (c *Centre) AwaitListOrDirectives(ctx context.Context, name, have, directives, linkRules string, wait time.Duration) ([]byte, error) {
	select {
	case <-c.stopping: // an empty answer would make the site ask again at once
		return nil, errStopping
	default:
	}
	first, err := c.findSite(name)
	if first == nil || !first.isEnrolled() {
		return nil, cmp.Or(err, error(errRevoked))
	}
	defer c.recordPoll(first)()
	start := c.countSyncs()
	timeout := time.NewTimer(wait)
	defer timeout.Stop()
	for {
		s, e, list, isDue, err := c.currentListForPoll(ctx, first, have, directives, linkRules, start)
		if err != nil {
			return nil, err
		}
		if isDue {
			if err := c.recordSent(ctx, dispatch{site: s.name, hash: list.hash, have: have, index: e.index.Load()}); err != nil {
				return nil, err
			}
			return c.encodeList(ctx, e, s, list, s.lists.find(have), e.hasOtherDirectives(directives))
		}
		if wait > 0 && c.promptForReport(s, have) {
			return nil, nil
		}
		select {
		case <-e.superseded:
		case <-s.replaced:
		case <-c.stopping:
			return nil, nil
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-timeout.C:
			if !c.hasLeader.Load() { // a site that stayed here would never learn of changes
				return nil, oci.ErrUnavailable.Because("this node is disconnected from the mesh")
			}
			return nil, nil
		}
	}
}

// currentListForPoll returns the current record and list of a polling site, and whether to send the list. If
// that seems due, this node first catches up with the leader, because the site may have received its list from a
// node that is ahead. The list that the site has is due again if another has left since, which may still arrive
// in a bundle: the new index outdates that.
func (c *Centre) currentListForPoll(ctx context.Context, polling *site, have, directives, linkRules string, pollStart syncCount) (s *site, e *evaluation, list siteList, isDue bool, err error) {
	e = c.published.Load().evaluation
	isGraceDue := false
	for isSynced := false; ; isSynced = true {
		if s, err = c.findSite(polling.name); s == nil || s.SecretHash != polling.SecretHash {
			return nil, nil, list, false, cmp.Or(err, error(errRevoked))
		}
		list = e.listFor(s)
		sent, err := c.findSent(s.name)
		isDue = have == "" || list.hash != have || sent.endsWithOther(have) || e.hasOtherDirectives(directives)
		isDue = isDue || (linkRules != "" && linkRules != list.linkRules)
		isGraceDue = isGraceDue || (!isDue && c.claimGraceUpdate(s, list))
		isDue = isDue || isGraceDue
		switch {
		case err != nil:
			return nil, nil, list, false, err
		case isSynced && list.content.err != nil:
			return nil, nil, list, false, oci.ErrUnavailable.Because("the centre cannot determine this site's desired tags: %v", list.content.err).After(time.Minute)
		case isSynced, !isDue:
			return s, e, list, isDue, nil
		}
		if e, err = c.syncWithConcurrencyLimit(ctx, pollStart); err != nil {
			return nil, nil, list, false, err
		}
	}
}

// maxSyncingPolls is how many polls catch up together. A change wakes thousands of polls, and Raft's
// heartbeats would wait for the CPU behind all of them. Each group needs an answer from the leader, so
// the next one starts only after Raft has had its turn.
const maxSyncingPolls = 256

const sharedSyncTimeout = time.Minute

// syncWithConcurrencyLimit returns an up-to-date evaluation through shareSync, admitting at most
// maxSyncingPolls callers at a time.
func (c *Centre) syncWithConcurrencyLimit(ctx context.Context, pollStart syncCount) (*evaluation, error) {
	select {
	case c.syncSlots <- struct{}{}:
		defer func() { <-c.syncSlots }()
		return c.shareSync(ctx, pollStart)
	case <-c.stopping:
		return nil, errStopping
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// syncCount is the number of shared syncs that have begun. It orders polls and syncs, which a coarse clock cannot.
type syncCount uint64

func (c *Centre) countSyncs() syncCount { return syncCount(c.syncsStarted.Load()) }

// sharedSync is the result of a call of syncEvaluation, and the number of that call.
type sharedSync struct {
	evaluation *evaluation
	number     syncCount
}

// shareSync joins the running call of syncEvaluation, or starts one. A call that began before the poll is
// of no use, because the site may have got a newer list in between.
//
// The call belongs to no poll, so that a site that disconnects does not fail the others. At most one runs.
// It ends at the latest after sharedSyncTimeout, or when the Centre has stopped and the catalog closes.
func (c *Centre) shareSync(ctx context.Context, pollStart syncCount) (*evaluation, error) {
	for {
		results := c.syncs.DoChan("", func() (any, error) {
			number := syncCount(c.syncsStarted.Add(1))
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), sharedSyncTimeout)
			defer cancel()
			e, err := c.syncEvaluation(ctx)
			return sharedSync{e, number}, err
		})
		select {
		case result := <-results:
			if shared := result.Val.(sharedSync); result.Err != nil || shared.number > pollStart {
				return shared.evaluation, result.Err
			}
		case <-c.stopping:
			return nil, errStopping
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// maxEncodedBytes limits the answers that are cached for one content. A change to all sites needs one
// answer for each of its Raft entries, because their indexes differ.
const maxEncodedBytes = 256 << 10

// encodingKey identifies an answer. The hashes cover images and settings.
type encodingKey struct {
	unhashed           [sha256.Size]byte // of the lineage, the grace and the link rules
	centre, hash, base string
	directives         string // "" if the answer omits them
	index              uint64
}

// encodeList returns list as gzipped JSON: as a difference from base if base is known, and otherwise in full.
// The encoding is cached, and shared by all sites with the same base and list.
func (c *Centre) encodeList(ctx context.Context, e *evaluation, s *site, list, base siteList, withDirectives bool) ([]byte, error) {
	centre, err := c.centreID()
	if err != nil {
		return nil, err
	}
	answer := e.buildWireList(centre, s, list)
	answer.Grace, err = c.buildGrace(s, base.content, list.content)
	if err := cmp.Or(err, c.addOrigin(&answer, s.name)); err != nil {
		return nil, err
	}
	key := encodingKey{centre: answer.Centre, hash: list.hash, base: base.hash, index: answer.Index}
	key.unhashed = sha256.Sum256(fmt.Append(nil, answer.Lineage, answer.Grace, list.linkRules))
	if withDirectives {
		key.directives = e.directives.Hash
	} else {
		answer.Directives = nil
	}
	shared := list.content
	shared.encodedMu.Lock()
	defer shared.encodedMu.Unlock()
	if encoded, ok := shared.encoded[key]; ok {
		return encoded, nil
	}
	if base.content != nil {
		answer = sitelist.Diff(sitelist.List{Hash: base.hash, Images: base.content.images}, answer)
		answer.Manifests = c.collectManifests(context.WithoutCancel(ctx), answer, base.content) // other polls share the result
	}
	var encoded bytes.Buffer
	w := c.compressors.Get().(*gzip.Writer)
	defer c.compressors.Put(w)
	w.Reset(&encoded)
	if err := cmp.Or(json.NewEncoder(w).Encode(answer), w.Close()); err != nil {
		return nil, err
	}
	const minEncodings = 4 // however large they are
	if shared.encoded == nil || (shared.encodedBytes >= maxEncodedBytes && len(shared.encoded) >= minEncodings) {
		shared.encoded = map[encodingKey][]byte{}
		shared.encodedBytes = 0
	}
	shared.encodedBytes += encoded.Cap()
	shared.encoded[key] = encoded.Bytes()
	return encoded.Bytes(), nil
}

// WaitingPolls returns the number of polls in progress at this node.
func (c *Centre) WaitingPolls() int64 { return c.waitingPolls.Load() }
