package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// reportLifecycle tells the mesh whether a rule will delete blobs. A rule counts for as long as its expiry does.
func (s *saver) reportLifecycle(ctx context.Context) error {
	found := s.inspectLifecycle(ctx)
	if !s.recordsFaults() {
		return nil
	}

	hasRuleGone := s.save.LifecycleRule != "" && found.AreRulesKnown && found.Rule == ""
	if hasRuleGone && found.doesExpiryOutlastRules {
		found.Rule = s.save.LifecycleRule
		s.needsRewriting = !found.hasRules
		if found.hasRules {
			s.Warn(fmt.Sprintf("SeaweedFS still applies the lifecycle rule %q after a change: delete the bucket's whole lifecycle configuration, "+
				"run flotilla bucket save, and then add the other rules again", found.Rule))
		}
	}
	if !s.needsRewriting {
		s.rewritten = nil
	}
	return s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, Lifecycle: &found.BucketLifecycle})
}

// inspectLifecycle takes the largest blob as its sample, because rules that are to save money may spare small objects.
func (s *saver) inspectLifecycle(ctx context.Context) lifecycleFinding {
	known := s.writer.known
	var sample digest.Digest
	for d, size := range known {
		if size > known[sample] && s.writer.unreadable[d] == "" {
			sample = d
		}
	}
	return s.store.inspectLifecycle(ctx, sample, known[sample])
}

// rewriteObjects writes the marker and each blob again, which ends their expiry, and then lets the mesh rely on them.
func (s *saver) rewriteObjects(ctx context.Context) error {
	if len(s.writer.unreadable) > 0 {
		s.Warn(fmt.Sprintf("the removed lifecycle rule %q counts until all objects can be read and written again", s.save.LifecycleRule))
		return nil
	}
	if s.rewritten == nil {
		s.rewritten = map[digest.Digest]bool{}
		s.Warn(fmt.Sprintf("SeaweedFS keeps the expiry of the removed lifecycle rule %q with each object, so all are written again", s.save.LifecycleRule))
	}
	if err := writeJSONFile(ctx, s.store, markerFile, s.ownMarker()); err != nil {
		return err
	}

	began := time.Now()
	for d := range s.writer.known {
		if s.rewritten[d] {
			continue
		}
		if err := s.rewriteObject(ctx, d); err != nil {
			return err
		}
		s.rewritten[d] = true
		if time.Since(began) > s.Interval {
			return errUpkeepPaused
		}
	}

	found := s.inspectLifecycle(ctx)
	if found.hasRules || !found.AreRulesKnown {
		return errors.New("the lifecycle rules may have changed while the objects were written again: repeat the command")
	}
	return s.Mesh.ContinueBucketSave(ctx, admin.BucketSaveStep{ID: s.save.ID, Lifecycle: &found.BucketLifecycle})
}

// rewriteObject reads the new object back, and tells the mesh of a fault of either the old or the new one.
func (s *saver) rewriteObject(ctx context.Context, d digest.Digest) error {
	content, size, err := s.store.open(ctx, blobName(d))
	if errors.Is(err, fs.ErrNotExist) { // it has just been pruned, or the next save will miss it
		return nil
	}
	if err == nil {
		err = s.store.put(ctx, blobName(d), size, &verifyingReader{content, d.Verifier(), size})
		_ = content.Close()
	}

	fault, outage := s.findFault(ctx, d)
	if fault != nil {
		s.reportFault(ctx, d, fault)
		return fmt.Errorf("the object of %s cannot be written again; run flotilla bucket save --verify: %w", d, fault)
	}
	return cmp.Or(err, outage)
}
