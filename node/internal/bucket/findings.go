package bucket

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
)

// objectCheck is the read that ends a fault. Each includes the ones before it.
type objectCheck int

const (
	checkLastByte objectCheck = iota // a probe has failed
	checkRange                       // one read has failed, perhaps with its connection
	checkContent                     // reads have failed repeatedly, or have brought wrong bytes
)

// fault is what is known against an object. The metadata stores it as JSON.
type fault struct {
	Cause   string      `json:"cause"`
	Check   objectCheck `json:"check,omitempty"`
	Offset  int64       `json:"offset,omitempty"`  // where a read has stopped
	Expires bool        `json:"expires,omitempty"` // the object can still be read
	IsGone  bool        `json:"gone,omitempty"`    // it is proven to be absent or damaged
}

func (f fault) isUnreadable() bool { return f.Cause != "" && !f.Expires }

// saverCausePrefix begins the cause of a fault that a saver has reported.
const saverCausePrefix = "the saver reports"

func (f fault) isFromSaver() bool { return strings.HasPrefix(f.Cause, saverCausePrefix) }

func (f fault) isProvenDamaged() bool {
	return f.Cause == errDamaged.Error() && f.Check == checkContent
}

// merge returns a fault whose check covers both f and newer.
func (f fault) merge(newer fault) fault {
	areBothRanges := f.Check == checkRange && newer.Check == checkRange
	distance := max(f.Offset, newer.Offset) - min(f.Offset, newer.Offset)
	switch {
	case newer.Cause == "", f.Check > newer.Check:
		return f
	case areBothRanges && distance > checkedRangeSize/2:
		newer.Check = checkContent
	case areBothRanges:
		newer.Offset = min(f.Offset, newer.Offset)
	}
	return newer
}

// findings is what the metadata holds against the bucket.
type findings struct {
	faults map[digest.Digest]fault
	// obstacle is a fault that concerns all objects, or "".
	obstacle string
	// isUnsavedSinceFailover means that the bucket has no snapshot of this epoch. Only such a snapshot keeps the saver of an
	// earlier epoch from pruning what this mesh needs.
	isUnsavedSinceFailover bool
	// areMarksComplete means that no blob depends on an object without a mark, as those of 0.8.0 may.
	areMarksComplete bool

	rules         admin.BucketRules
	harmlessRules []string // see admin.BucketSaveStep

	hasUncheckedLoss, hasUncheckedExpiry bool // see admin.BucketStatus
}

// isReliable reports whether an object may count as a copy. Reads do not depend on it.
func (f *findings) isReliable() bool { return f.obstacle == "" && !f.isUnsavedSinceFailover }

// awaitsSave reports whether the next save may make the bucket reliable.
func (f *findings) awaitsSave() bool {
	return f.hasUncheckedExpiry || (f.isUnsavedSinceFailover && f.obstacle == "")
}

// lastFindings may lag by one round of Run. It suits the questions that a pass asks for each blob.
func (s *Service) lastFindings(t *target) *findings {
	return s.loadFindings(t, 0)
}

// currentFindings covers the applied log.
func (s *Service) currentFindings(t *target) *findings {
	return s.loadFindings(t, s.cfg.Catalog.Applied())
}

func (s *Service) loadFindings(t *target, index uint64) *findings {
	var replaced *findings
	isFresh := func(e cached.Entry[*findings]) bool { return e.Value != nil && e.Index >= index }
	found, err := t.findings.GetIf(context.Background(), isFresh, func() (e cached.Entry[*findings], err error) {
		last, _ := t.findings.Peek()
		replaced = last.Value
		e.Index = s.cfg.Catalog.Applied()
		e.Value, err = s.readFindings()
		return e, err
	})
	if err != nil {
		return &findings{obstacle: err.Error()}
	}

	if replaced != nil {
		s.announceFindings(replaced, found)
	}
	return found
}

func (s *Service) readFindings() (*findings, error) {
	encoded, err := s.cfg.Catalog.BucketFaults()
	if err != nil {
		return nil, err
	}
	_, record, err := s.readSaves()
	if err != nil {
		return nil, err
	}

	found := &findings{
		faults:           map[digest.Digest]fault{},
		areMarksComplete: record.HasMarkedUnlinked,
		rules:            record.Lifecycle.Rules,
		harmlessRules:    record.HarmlessRules,
		hasUncheckedLoss: record.Loss != "",

		isUnsavedSinceFailover: record.SavedIn != 0 && record.SavedIn != s.cfg.Catalog.Cluster().Epoch,
	}
	lifecycle := record.Lifecycle
	for d, text := range encoded {
		var f fault
		if err := json.Unmarshal(text, &f); err != nil {
			return nil, err
		}
		found.faults[d] = f
		lifecycle.IsAnnounced = lifecycle.IsAnnounced || f.Expires
	}

	found.obstacle = describeLifecycle(lifecycle)
	found.hasUncheckedExpiry = found.obstacle != "" && describeLifecycle(record.Lifecycle) == ""

	// An unknown verdict stays beside an obstacle, because its reason says what keeps a saver from ending that.
	switch {
	case found.hasUncheckedExpiry:
		found.rules = admin.BucketRules{State: admin.BucketRulesUnknown, Reason: "the server announces an expiry that no save has confirmed"}
	case found.obstacle != "" && found.rules.State != admin.BucketRulesUnknown:
		found.rules = admin.BucketRules{State: admin.BucketRulesHarmful}
	}
	return found, nil
}

// describeLifecycle returns "" if no rule is known.
func describeLifecycle(l admin.BucketLifecycle) string {
	effect := "so all blobs return to the disks: exempt the folder from the rule, and run flotilla bucket save"
	if l.Rules.IsUnknown() {
		effect += " with a key that may read the rules"
	}

	switch {
	case l.Rule != "":
		return fmt.Sprintf("the lifecycle rule %q will delete or archive its objects, %s", l.Rule, effect)
	case l.IsAnnounced:
		return "a lifecycle rule will delete its objects, " + effect
	}
	return ""
}

// announceFindings tells repair and the census of the blobs that may or may no longer rely on their objects.
func (s *Service) announceFindings(before, after *findings) {
	var changed []digest.Digest
	for _, found := range []*findings{before, after} {
		for d := range found.faults {
			if before.faults[d].isUnreadable() != after.faults[d].isUnreadable() {
				changed = append(changed, d)
			}
		}
	}

	switch {
	case before.obstacle != after.obstacle, before.isReliable() != after.isReliable():
		s.cfg.RecountBlobs(nil)
	case len(changed) > 0:
		s.cfg.RecountBlobs(changed)
	default:
		return
	}
	s.wakeRepairAndEviction()
}

// recordFaults stores faults in the metadata. The zero value ends one. asOf is the applied index from before the reads.
func (s *Service) recordFaults(ctx context.Context, faults map[digest.Digest]fault, asOf uint64) (err error) {
	const faultsPerEntry = 100
	for batch := range slices.Chunk(slices.Collect(maps.Keys(faults)), faultsPerEntry) {
		encoded := map[digest.Digest][]byte{}
		for _, d := range batch {
			if encoded[d], err = encodeFault(faults[d]); err != nil {
				return err
			}
		}
		if err := s.cfg.Catalog.RecordBucketFaults(ctx, encoded, asOf); err != nil {
			return err
		}
	}
	s.askMembers(ctx, memberRequest{HasFindings: true})
	return nil
}

func encodeFault(f fault) ([]byte, error) {
	if f.Cause == "" {
		return nil, nil
	}
	f.Cause = admin.Truncate(f.Cause, maxFailureLength)
	return json.Marshal(f)
}

// findFault merges what the mesh and this node know of d.
func (t *target) findFault(found *findings, d digest.Digest) fault {
	return found.faults[d].merge(t.suspects.find(d).fault)
}

// listFaults merges all that the mesh and this node know.
func (t *target) listFaults(found *findings) map[digest.Digest]fault {
	faults := t.suspects.listFaults()
	maps.Copy(faults, found.faults) // all members then give the same cause
	return faults
}

const uncheckedLossFault = "it has lost an object, and no save has checked the others since: run flotilla bucket save"

// describeObjectFaults returns "" if nothing is known against any object.
func (s *Service) describeObjectFaults(t *target) string {
	found := s.currentFindings(t)
	faults := t.listFaults(found)
	if len(faults) == 0 && found.hasUncheckedLoss {
		return cmp.Or(found.obstacle, uncheckedLossFault)
	}
	if len(faults) == 0 {
		return found.obstacle
	}

	first := slices.Min(slices.Collect(maps.Keys(faults)))
	count := admin.Pluralize(len(faults), "object has", "objects have")
	text := fmt.Sprintf("at least %s a fault, such as %s: %s", count, admin.ShortDigest(first), faults[first].Cause)
	if faults[first].isUnreadable() {
		text += "; the next save replaces it if a disk has the blob; if the fault lasts, push or restore the images that flotilla broken lists"
	}
	return cmp.Or(found.obstacle, text)
}
