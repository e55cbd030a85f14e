package state

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/opencontainers/go-digest"
	"google.golang.org/protobuf/proto"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

const (
	// commandVersion is the highest Command.version that this code applies.
	commandVersion = 1

	// maxEntrySize limits a log entry, and therefore every record. It is twice the largest manifest,
	// because the references and annotations in a command may repeat most of the body. Larger
	// entries are rejected; proposers never send one.
	maxEntrySize = 8 << 20

	// Receipts deduplicate retried requests. They are kept for at least receiptTTL of log time, up
	// to maxReceipts; the oldest are dropped first. Each command drops at most maxReceiptsDropped
	// expired receipts. That outpaces new receipts, yet a leader whose clock is far ahead cannot
	// expire all of them at once.
	receiptTTL         = int64(15 * time.Minute)
	maxReceipts        = 65_536
	maxReceiptsDropped = 2
)

// Entry is an entry of Raft's log.
type Entry struct {
	Index, Term uint64
	Data        []byte // an encoded wire.Command
	Internal    bool   // one of Raft's own entries, such as a barrier; Data is not a command
}

// ApplyBatch applies entries in order and returns one result for each. The changes and the progress
// record are written atomically. Results depend only on the log: not on the clock, the disk, map
// order or batch boundaries.
func (s *State) ApplyBatch(entries []Entry) []*Result {
	results := make([]*Result, len(entries))
	if err := s.applyAndOfferView(entries, results); err != nil {
		if !errors.Is(err, errStateClosed) {
			s.Fatal(err)
		}
		for i := range results {
			if results[i] == nil {
				results[i] = &Result{Err: oci.ErrUnavailable.Wrap(err)}
			}
		}
	}
	return results
}

// applyBatch applies entries and fills in results. After an error, the results of entries that were
// not applied are nil.
func (s *State) applyBatch(entries []Entry, results []*Result) error {
	if err := s.Failure(); err != nil {
		return err
	}
	db, err := s.acquireDB()
	if err != nil {
		return err
	}
	defer s.mu.RUnlock()

	t := s.beginTx(db)
	defer t.batch.Close()
	decodeErr := error(nil)
	for i, e := range entries {
		cmd, err := t.decodeEntry(e)
		if err != nil { // the entries before this one are still committed
			decodeErr = fmt.Errorf("apply entry %d: %w", e.Index, err)
			break
		}
		if cmd == nil {
			results[i] = &Result{}
			continue
		}
		outcome, err := t.applyOnce(e, cmd)
		if err != nil { // the entry may be half written, so discard the whole batch
			clear(results)
			return fmt.Errorf("apply entry %d: %w", e.Index, err)
		}
		results[i] = outcome.toResult()
	}
	if err := s.commitTx(db, t); err != nil {
		clear(results)
		return err
	}
	return decodeErr
}

// commitTx writes t to the database, updates the in-memory state, and notifies waiters and
// callbacks.
func (s *State) commitTx(db *pebble.DB, t *tx) error {
	if t.progress == s.progress {
		return nil
	}
	if err := t.batch.LogData(chainLink{from: s.progress.index, to: t.progress.index}.encode(), nil); err != nil {
		return fmt.Errorf("write state: %w", err)
	}
	if err := t.batch.Set([]byte{keyProgress}, t.progress.encode(), nil); err != nil {
		return fmt.Errorf("write state: %w", err)
	}
	writeOpts := pebble.NoSync
	if t.membersChanged {
		writeOpts = pebble.Sync
	}
	s.readCache.beginWrite(t.batch)
	err := cmp.Or(s.space.commit(db, t.batch, t.newManifests, writeOpts), s.wal.err())
	s.readCache.endWrite()
	if err != nil {
		return fmt.Errorf("write state: %w", err)
	}
	s.progress = t.progress
	s.settingsUsage = t.settingsUsage
	s.lastChange = t.lastChange
	if t.settingsChanged {
		s.settingsVersion.Store(t.progress.index)
	}
	if t.membersChanged {
		r, err := loadRoster(db)
		if err != nil {
			return fmt.Errorf("read members: %w", err)
		}
		s.roster.Store(r)
	}
	if len(t.changedBlobs) > 0 {
		s.notifyBlobs(t.changedBlobs)
	}
	if len(t.changedSites) > 0 {
		s.notifySites(t.changedSites)
	}
	s.notifyTags(t.storedManifests, t.linkEvents, t.settingsChanged)
	s.publishProgress()
	s.notifyManifests(t.storedManifests, t.settingsChanged)
	s.notifyLinks(t.linkEvents)
	if t.membersChanged {
		s.notifyMembersChanged()
	}
	return nil
}

// tx is a transaction that applies a batch of entries. Later entries see the writes of earlier ones.
type tx struct {
	batch          *pebble.Batch
	progress       progress
	receipts       *receiptQueue
	cluster        Cluster
	level          uint32 // feature level of the mesh as of the current entry
	actor          string // account that requested the current entry
	lastChange     uint64 // number of the newest history record
	firstChange    uint64 // number of the first history record of the current entry
	trimmedBefore  uint64 // this batch has deleted all history records with a lower number
	membersChanged bool
	releasedBlobs  []rawDigest // the current entry may have removed their last references

	settingsUsage   settingsUsage
	settingsChanged bool

	storedManifests []manifestEvent  // manifests stored or tagged in this batch
	newManifests    newManifestSizes // for the meters
	changedBlobs    []digest.Digest  // for Config.OnBlobs
	changedSites    []string         // for Config.OnSites
	linkEvents      []linkEvent      // for Config.OnLinkChange
}

// manifestEvent identifies a stored or tagged manifest for Config.OnNamed.
type manifestEvent struct{ repo, digest string }

// beginTx starts a transaction. Call it from Raft's FSM goroutine, or while Raft is not running.
func (s *State) beginTx(db *pebble.DB) *tx {
	return &tx{batch: db.NewIndexedBatch(), progress: s.progress, receipts: &s.receipts, cluster: s.Cluster(), level: s.Level(), lastChange: s.lastChange, settingsUsage: s.settingsUsage}
}

// decodeEntry returns the command in e. It returns nil if there is nothing to apply: e is internal
// to Raft, or is replayed after a restart and already applied. The result of such an entry is not
// used.
func (t *tx) decodeEntry(e Entry) (*wire.Command, error) {
	if e.Internal {
		return nil, nil
	}
	if e.Index <= t.progress.index {
		if e.Term > t.progress.term || (e.Index == t.progress.index && e.Term != t.progress.term) {
			return nil, Overwritten(e.Term, "it is of term %d, and entry %d of term %d was applied", e.Term, t.progress.index, t.progress.term)
		}
		return nil, nil
	}
	cmd := new(wire.Command)
	if err := proto.Unmarshal(e.Data, cmd); err != nil {
		return nil, fmt.Errorf("%w (%v)", errUnknownOp, err)
	}
	if cmd.Version == 0 || cmd.Version > commandVersion {
		return nil, fmt.Errorf("%w (version %d)", errUnknownOp, cmd.Version)
	}
	if cmd.Op == nil {
		return nil, errUnknownOp
	}
	return cmd, nil
}

// applyOnce applies cmd and stores a receipt. If the request ID already has a receipt, it returns
// the stored decision instead.
func (t *tx) applyOnce(e Entry, cmd *wire.Command) (decision, error) {
	t.progress.index = e.Index
	t.progress.term = e.Term
	t.progress.now = max(t.progress.now, cmd.Now) // leaders' clocks differ, and log time must not go back
	t.actor = cmd.Actor[:min(len(cmd.Actor), maxActorLen)]
	t.firstChange = t.lastChange + 1
	id := cmd.RequestId
	switch {
	case len(e.Data) > maxEntrySize:
		return decision{verdict: entryTooLarge}, nil
	case id == "":
		if err := t.pruneReceipts(0); err != nil {
			return decision{}, err
		}
		return t.execute(cmd)
	case !isValidName(id, maxIDLen):
		return decision{verdict: badRequest}, nil
	}
	var r receipt
	seen, err := get(t.batch, receiptKey(id), func(v []byte) (err error) {
		r, err = decodeReceipt(v)
		return err
	})
	if seen || err != nil {
		return r.decision, err
	}
	outcome, err := t.execute(cmd)
	if err != nil {
		return outcome, err
	}
	if err := t.pruneReceipts(1); err != nil {
		return outcome, err
	}
	t.receipts.push(queuedReceipt{id: id, at: t.progress.now})
	r = receipt{index: e.Index, at: t.progress.now, decision: outcome}
	return outcome, t.batch.Set(receiptKey(id), r.encode(), nil)
}

// pruneReceipts deletes up to maxReceiptsDropped expired receipts, and then the oldest receipts until the new
// ones fit within maxReceipts. room is the number of new receipts. The caller has already looked up the
// receipt of the current request.
func (t *tx) pruneReceipts(room int) error {
	q := t.receipts
	for n := 0; q.len() > 0; n++ {
		expired := n < maxReceiptsDropped && q.oldest().at < t.progress.now-receiptTTL
		if !expired && q.len()+room <= maxReceipts {
			return nil
		}
		if err := t.batch.Delete(receiptKey(q.oldest().id), nil); err != nil {
			return err
		}
		q.pop()
	}
	return nil
}

// execute applies the operation of cmd. If that changed the members, it also updates the feature
// level.
func (t *tx) execute(cmd *wire.Command) (decision, error) {
	isAudited := cmd.Audit != nil && t.level >= LevelLifecycle
	if isAudited && !isValidAuditEntry(cmd.Audit) {
		return decision{verdict: badRequest}, nil
	}
	outcome, err := t.dispatch(cmd)
	if err == nil {
		err = t.unmarkReleasedBlobs()
	}
	if err == nil && outcome.verdict == accepted && isAudited {
		err = t.appendAuditEntry(cmd.Audit)
	}
	if err == nil && outcome.verdict == accepted {
		t.changedBlobs = appendChangedBlobs(t.changedBlobs, cmd)
		t.linkEvents = appendLinkEvent(t.linkEvents, cmd)
	}
	if err == nil && t.membersChanged {
		err = t.updateFeatureLevel()
	}
	return outcome, err
}

// dispatch calls the rule for the operation of cmd. An error means that the database failed. A
// rejected command is reported in the decision and has written nothing.
func (t *tx) dispatch(cmd *wire.Command) (decision, error) {
	switch op := cmd.Op.(type) {
	case *wire.Command_Link:
		return t.applyLink(op.Link)
	case *wire.Command_Unlink:
		return t.applyUnlink(op.Unlink)
	case *wire.Command_Manifest:
		outcome, err := t.applyManifest(op.Manifest)
		if err == nil && outcome.verdict == accepted {
			t.storedManifests = append(t.storedManifests, manifestEvent{op.Manifest.Repo, op.Manifest.Digest})
		}
		return outcome, err
	case *wire.Command_Tags:
		return t.applyTags(op.Tags)
	case *wire.Command_Untag:
		return t.applyUntag(op.Untag)
	case *wire.Command_Unmanifest:
		return t.applyDeleteManifest(op.Unmanifest)
	case *wire.Command_Deletion:
		return t.applyDeletion(op.Deletion)
	case *wire.Command_Member:
		return t.applyMember(op.Member)
	case *wire.Command_Standing:
		return t.applyMemberConfig(op.Standing)
	case *wire.Command_Recover:
		return t.applyRecover(op.Recover)
	case *wire.Command_Expire:
		return t.applyExpire(op.Expire)
	case *wire.Command_Lost:
		return t.applyLost(op.Lost)
	case *wire.Command_Policy:
		return t.applyPolicy(op.Policy)
	case *wire.Command_Settings:
		return t.applySettings(op.Settings)
	case *wire.Command_Sites:
		return t.applySites(op.Sites)
	case *wire.Command_Promote:
		return t.applyPromote(op.Promote)
	case *wire.Command_Cursor:
		return t.applyCursor(op.Cursor)
	case *wire.Command_Pulls:
		return t.applyPulls(op.Pulls)
	case *wire.Command_Undelete:
		return t.applyUndelete(op.Undelete)
	case *wire.Command_Forget:
		return t.applyForget(op.Forget)
	case *wire.Command_BucketSave:
		return t.applyBucketSave(op.BucketSave)
	case *wire.Command_BucketLoss:
		return t.applyBucketLoss(op.BucketLoss)
	case *wire.Command_BucketFaults:
		return t.applyBucketFaults(op.BucketFaults)
	case *wire.Command_AuditOnly:
		return decision{}, nil
	case *wire.Command_Amend:
		return t.applyAddReferences(op.Amend)
	}
	return decision{}, errUnknownOp
}

// queuedReceipt is the request ID and creation time of a stored receipt.
type queuedReceipt struct {
	id string
	at int64 // log time
}

// receiptQueue lists the stored receipts, oldest first, for pruning. It is rebuilt from the database
// at startup and takes a few megabytes at most.
type receiptQueue struct {
	items []queuedReceipt // items before head have been popped
	head  int
}

func (q *receiptQueue) len() int              { return len(q.items) - q.head }
func (q *receiptQueue) oldest() queuedReceipt { return q.items[q.head] }
func (q *receiptQueue) push(r queuedReceipt)  { q.items = append(q.items, r) }

func (q *receiptQueue) pop() {
	q.items[q.head] = queuedReceipt{}
	q.head++
	if q.head > len(q.items)/2 {
		q.items = slices.Delete(q.items, 0, q.head)
		q.head = 0
	}
}

// loadReceipts builds the queue from the stored receipts, in log order.
func loadReceipts(r pebble.Reader) (q receiptQueue, err error) {
	type entry struct {
		queuedReceipt
		index uint64
	}
	var all []entry
	err = scanPrefix(r, []byte{keyReceipt}, func(id, v []byte) (bool, error) {
		r, err := decodeReceipt(v)
		all = append(all, entry{queuedReceipt{string(id), r.at}, r.index})
		return true, err
	})
	slices.SortFunc(all, func(a, b entry) int { return cmp.Compare(a.index, b.index) })
	for _, e := range all {
		q.push(e.queuedReceipt)
	}
	return q, err
}
