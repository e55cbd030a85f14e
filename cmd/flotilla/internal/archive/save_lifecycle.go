package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// reportLifecycle tells the mesh whether a rule will delete blobs. A rule counts for as long as its expiry does.
func (s *saver) reportLifecycle(ctx context.Context) error {
	found := s.inspectLifecycle(ctx)

	// A rule that is not understood must not keep another one alive that has been removed.
	if len(found.unclearRules) > 0 && s.save.LifecycleRule != "" {
		recorded := strings.TrimSuffix(s.save.LifecycleRule, "…") // the mesh shortens long names
		isUnclear := slices.ContainsFunc(found.unclearRules, func(name string) bool { return strings.HasPrefix(name, recorded) })
		found.AreRulesKnown = found.AreRulesKnown || !isUnclear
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
	return s.sendLifecycle(ctx, found)
}

func (s *saver) sendLifecycle(ctx context.Context, found lifecycleFinding) error {
	step := admin.BucketSaveStep{ID: s.save.ID, Lifecycle: &found.BucketLifecycle, HarmlessRules: found.harmlessRules}
	return s.Mesh.ContinueBucketSave(ctx, step)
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
	harmlessRules := strings.FieldsFunc(s.save.HarmlessRules, func(c rune) bool { return c == '\n' })
	return s.store.inspectLifecycle(ctx, sample, known[sample], harmlessRules)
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
	return s.sendLifecycle(ctx, found)
}

// rewriteObject reads the new object back, and tells the mesh of a fault of either the old or the new one.
func (s *saver) rewriteObject(ctx context.Context, d digest.Digest) error {
	content, size, err := openSized(ctx, s.store, blobName(d))
	if errors.Is(err, fs.ErrNotExist) { // it has just been pruned, or the next save will miss it
		return nil
	}
	if err == nil {
		err = s.putVerified(ctx, d, size, content)
		_ = content.Close()
	}

	fault, outage := s.findFault(ctx, d)
	if fault != nil {
		s.reportFault(ctx, d, fault)
		return fmt.Errorf("the object of %s cannot be written again; run flotilla bucket save --verify: %w", d, fault)
	}
	return cmp.Or(err, outage)
}

// putVerified leaves the object as it is unless content matches d.
func (s *saver) putVerified(ctx context.Context, d digest.Digest, size int64, content io.Reader) error {
	verified, err := newVerifyingReader(content, d, size)
	if err != nil {
		return err
	}
	return s.store.put(ctx, blobName(d), size, verified)
}
