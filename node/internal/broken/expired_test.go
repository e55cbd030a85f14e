package broken

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func TestARecallUndeletesOnlyWhatHasExpired(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		steps, want, remark string
		undeletions         int
	}{
		{"expire:a2 expire:b2", "a2 b2", "undeletes b@", 2},
		{"expire:a2 rm:b2", "a1 b1", "it was deleted", 0},
		{"expire:a2 lose:a2", "a1 b1", "it was deleted", 0},
		{"expire:a2 block:a2", "a1 b1", "it is blocked", 0},
		{"expire:a2 unsigned:a2 expire:b1", "a1 b1", "needs a signature", 1},
	} {
		t.Run(row.steps, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, metadata.FeatureLevel, "a1+b1 a2+b2 a3+b3 "+row.steps)
				l.PlanUndelete = deletion.New(l.catalog, nil).PlanUndelete
				planned := l.previewAndBlock("a3")
				request := admin.Rollback{Repository: "a", Tag: "stable", From: planned.Digest, To: planned.LastComplete, Plan: planned.Plan}
				_, undeletions, err := l.ExpandRollback(t.Context(), request)
				if err != nil || len(undeletions) != row.undeletions || !strings.Contains(planned.Remark, row.remark) {
					t.Fatalf("got %+v, %v, with the remark %q", undeletions, err, planned.Remark)
				}
				for _, plan := range undeletions {
					l.must(l.catalog.Undelete(t.Context(), plan))
				}
				l.must(l.carryOut(planned))
				l.expectServed(row.want)
			})
		})
	}
}

// oneBlobBucket is a Bucket that has saved one blob.
type oneBlobBucket struct{ saved digest.Digest }

func (b oneBlobBucket) Has(d digest.Digest) bool      { return d == b.saved }
func (b oneBlobBucket) HasFault(context.Context) bool { return false }

func TestARecallWaitsForAnExpiredManifestInTheBucket(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		availability       census.Availability
		steps, saved, want string
		isRefused          bool
	}{
		"the bucket is up":              {census.Available, "", "large2", "large2", false},
		"the bucket is down":            {census.Unavailable, "", "large2", "large2", true},
		"the signatures cannot be read": {census.Unavailable, "unsigned:large2", "large2", "large2", true},
		"the manifest is not saved":     {census.Unavailable, "", "", "l1", false},
		"the image is blocked":          {census.Unavailable, "block:large2", "large2", "l1", false},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, metadata.FeatureLevel, "l1 large2 l3 expire:large2 "+row.steps)
				l.PlanUndelete = deletion.New(l.catalog, nil).PlanUndelete
				l.Bucket = oneBlobBucket{l.digests[row.saved]}
				l.damage[l.digests["large2"]] = row.availability
				planned := l.previewAndBlock("l3")
				if got := l.nameOf(planned.LastComplete); got != row.want {
					t.Fatalf("the tag would return to %s, with the remark %q", got, planned.Remark)
				}
				request := admin.Rollback{Repository: "l", Tag: "stable", From: planned.Digest, To: planned.LastComplete, Plan: planned.Plan}
				_, _, err := l.ExpandRollback(t.Context(), request)
				if !row.isRefused {
					l.must(err)
				} else if !strings.Contains(fmt.Sprint(err), "depends on the mesh's bucket") {
					t.Errorf("got %v", err)
				}
			})
		})
	}
}

func TestTheLossOfTheLastEarlierReleaseIsNamed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2 a1+b1 a2+b2 a3+b3")
		for _, row := range []struct{ bad, want string }{{"x1", "[]"}, {"a2", "[]"}, {"b1", "leaves a:stable, b:stable with no"}, {"a1", "[]"}} {
			for range 2 { // the dry run, and the real command
				var change admin.BlockChange
				change.Block.Digest = l.digests[row.bad]
				l.must(l.FindRollbacks(t.Context(), &change))
				if !strings.Contains(fmt.Sprint(change.Warnings), row.want) {
					t.Errorf("the block of %s warns %q, want %q", row.bad, change.Warnings, row.want)
				}
				l.runStep("block:" + row.bad)
			}
		}
		if remark := l.recall("a3"); !strings.Contains(remark, "keepReleases") {
			t.Errorf("the remark is %q", remark)
		}
	})
}

func TestABlockNamesTheDeletedTagsOfSites(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		script, bad  string
		wantsWarning bool
	}{
		{"a1+b1 a2+b2 rm:a2", "a2", true},
		{"a1+b1 a2+b2 untag:a", "a2", true},
		{"a1+b1 a2+b2 untag:a", "a1", false},
		{"a1+b1 a2+b2 rm:a2 a1+b1", "a2", false},
		{"a1+b1 a2+b2", "a2", false},
		{"x1 x2 rm:x2", "x2", false},
	} {
		t.Run(row.script+" block:"+row.bad, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, metadata.FeatureLevel, row.script)
				var change admin.BlockChange
				change.Block.Repository = row.bad[:1]
				change.Block.Digest = l.digests[row.bad]
				l.must(l.FindRollbacks(t.Context(), &change))
				if strings.Contains(fmt.Sprint(change.Warnings), "are left without an image for") != row.wantsWarning {
					t.Errorf("the warnings are %q", change.Warnings)
				}
			})
		})
	}
}

func (oneBlobBucket) FindUnreadableLastCopies(context.Context, []digest.Digest) (map[digest.Digest]bool, error) {
	return nil, nil
}
