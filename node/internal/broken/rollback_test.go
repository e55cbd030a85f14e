package broken

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// staleCatalog cannot confirm that it is current.
type staleCatalog struct{ Catalog }

func (staleCatalog) Sync(context.Context) error { return oci.ErrUnavailable }

func TestRequestedRollbackIsCheckedAgain(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name, script, from, to, want string
		isStale                      bool
		err                          error
	}{
		{name: "an older release returns whole", script: "a1+b1 a2+b2 a3+b3 block:a3", from: "a3", to: "a1", want: "a1 b1"},
		{name: "an image of no release moves alone", script: "a1+b1 a2+b2 untagged:a3 block:a2", from: "a2", to: "a3", want: "a3 b2"},
		{name: "a single tag has already returned", script: "x1 x2 x1 block:x2", from: "x2", to: "x1", want: "x1", err: oci.ErrConflict},
		{name: "a blocked target", script: "x1 x2 block:x1 block:x2", from: "x2", to: "x1", want: "x2", err: oci.ErrConflict},
		{name: "the image is whole again", script: "x1 x2", from: "x2", to: "x1", want: "x2", err: oci.ErrConflict},
		{name: "the group has moved on", script: "a1+b1 a2+b2 a3+b3 block:a2", from: "a2", to: "a1", want: "a3 b3", err: oci.ErrConflict},
		{name: "it has returned from another image", script: "a1+b1 a2+b2 a3+b3 a1+b1 block:a2", from: "a2", to: "a1", want: "a1 b1", err: oci.ErrConflict},
		{name: "a tag that never moved", script: "a1+b1 b2 untagged:a2 block:a2", from: "a2", to: "a1", want: "a1 b2", err: oci.ErrConflict},
		{name: "its image is in the bucket", script: "x1 x2 bucket:x2", from: "x2", to: "x1", want: "x2", err: oci.ErrUnavailable},
		{name: "the target is in the bucket", script: "x1 untagged:x3 block:x1 bucket:x3", from: "x1", to: "x3", want: "x1", err: oci.ErrUnavailable},
		{name: "no leader", script: "x1 x2 block:x2", from: "x2", to: "x1", want: "x2", isStale: true, err: oci.ErrUnavailable},
	} {
		t.Run(row.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, metadata.FeatureLevel, row.script)
				if row.isStale {
					l.Catalog = staleCatalog{l.catalog}
				}
				r := admin.Rollback{Repository: row.from[:1], Tag: "stable", From: l.digests[row.from], To: l.digests[row.to]}
				if err := l.RollBack(t.Context(), r); !errors.Is(err, row.err) || strings.Contains(fmt.Sprint(err), "bucket") != strings.Contains(row.name, "bucket") {
					t.Errorf("got %v, want %v", err, row.err)
				}
				l.expectServed(row.want)
			})
		})
	}
}

func TestATagReturnsToTheRequestedImageAlthoughAnotherTagHadIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "a1+b1 untagged:a2")
		l.push("b", "a1")
		l.must(l.catalog.SetTags(t.Context(), []metadata.TagTarget{
			{Repo: "a", Tag: "stable", Digest: l.digests["a2"]},
			{Repo: "b", Tag: "stable", Digest: l.digests["a1"]},
		}))
		l.runStep("a3+b3")
		l.runStep("block:a3")

		l.must(l.RollBack(t.Context(), admin.Rollback{Repository: "a", Tag: "stable", From: l.digests["a3"], To: l.digests["a1"]}))

		l.expectServed("a1 b1")
	})
}

func TestNoTagMovesAloneAfterAFailedCheck(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "a1+b1 a2+b2 untagged:a3 block:a2")
		failure := errors.New("the members cannot be asked")
		for failing, to := range map[string]string{"b1": "a1", "a3": "a3"} {
			l.CheckBlobs = func(ctx context.Context, ds []digest.Digest) (map[digest.Digest]census.Availability, error) {
				if slices.Contains(ds, digest.FromString(failing)) {
					return nil, failure
				}
				return l.checkBlobs(ctx, ds)
			}

			err := l.RollBack(t.Context(), admin.Rollback{Repository: "a", Tag: "stable", From: l.digests["a2"], To: l.digests[to]})

			if !errors.Is(err, failure) {
				t.Errorf("without an answer about %s, the return to %s gives %v; want %v", failing, to, err, failure)
			}
			l.expectServed("a2 b2")
		}
	})
}

func TestNoRollbackIsPlannedAtAReplicaThatMayBeBehind(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2 block:x2")
		l.Catalog = staleCatalog{l.catalog}

		moves, _, err := l.ExpandRollback(t.Context(), admin.Rollback{Repository: "x", Tag: "stable", From: l.digests["x2"], To: l.digests["x1"]})

		if !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("the plan has the moves %v, %v; want %v", moves, err, oci.ErrUnavailable)
		}
	})
}

func TestARecallIsRecorded(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2 recall:x2")

		l.must(l.catalog.ViewTags(func(view *metadata.TagView) error {
			moves, err := view.TagMoves("x", "stable")
			if len(moves) == 0 || moves[len(moves)-1].Recalled != l.digests["x2"] {
				t.Errorf("the tag has the moves %+v; want the last to name the recalled image", moves)
			}
			return err
		}))
	})
}

func TestRecallOfAMirroredTagNeedsASource(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2 x3 x4 x5 lose:x2 lose:x3")
		l.IsMirrored = func(repo string) bool { return repo == "x" }
		l.IsListed = func(_, _ string) bool { return false }
		l.CheckMirrored = func(_ context.Context, repo string, d digest.Digest) error {
			if repo == "x" && d == l.digests["x2"] {
				return nil
			}
			return oci.ErrManifestUnknown
		}
		l.recall("x5")
		l.expectServed("x4")
		l.recall("x4")
		l.expectServed("x2")
	})
}

func TestMirroredIndexWithoutCachedPlatformsIsNotBroken(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, metadata.FeatureLevel)
		index := `{"schemaVersion":2,"manifests":[` + descriptor(oci.TypeImage, digest.FromString("absent")) + `]}`
		for repo, want := range map[string]int{"app": 1, "docker.io/app": 0} {
			r.put(repo, "index", oci.TypeIndex, index, []string{"latest"})
			if rows, _ := r.list(repo); len(rows) != want {
				t.Errorf("%s: %q", repo, rows)
			}
		}
	})
}

func TestOnlyARecallAsksTheUpstreamForAnIncompleteImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2 y1 y2 lose:x1 lose:y1 mirrored:x")
		l.CheckMirrored = func(context.Context, string, digest.Digest) error { return nil }

		for name, row := range map[string]struct {
			image    string
			isRecall bool
			want     string
		}{
			"a recall in a mirror":   {"x1", true, ""},
			"a rollback in a mirror": {"x1", false, "it is not complete"},
			"a recall elsewhere":     {"y1", true, "it is not complete"},
		} {
			if got, err := l.findObstacle(t.Context(), row.image, row.isRecall); got != row.want || err != nil {
				t.Errorf("%s has the obstacle %q, %v; want %q", name, got, err, row.want)
			}
		}
	})
}

// findObstacle returns why the tag stable cannot return to the named image.
func (l *releaseLab) findObstacle(ctx context.Context, name string, isRecall bool) (string, error) {
	c, err := l.loadCandidates(ctx, recall.Tag{Repo: name[:1], Name: "stable"})
	l.must(err)
	return c.findObstacle(ctx, metadata.TagTarget{Repo: name[:1], Tag: "stable", Digest: l.digests[name]}, isRecall)
}

func TestACancelledCheckOfSignaturesIsNoVerdict(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2")
		for _, bucket := range []Bucket{nil, faultyBucket{}} {
			ctx, cancel := context.WithCancel(t.Context())
			l.Bucket = bucket
			l.CheckRequirements = func(context.Context, metadata.TagTarget, []metadata.TagTarget, []oci.Manifest, oci.ManifestLoader) error {
				cancel()
				return oci.ErrUnavailable
			}

			if got, err := l.findObstacle(ctx, "x1", true); !errors.Is(err, context.Canceled) {
				t.Errorf("with the bucket %v, the obstacle is %q, %v; want the cancellation", bucket, got, err)
			}
			cancel()
		}
	})
}

func TestATransactionSaysWhetherItsReleaseIsAGuess(t *testing.T) {
	t.Parallel()
	for isMade, want := range map[bool]string{false: "", true: recall.GuessWarning} {
		if got := new(candidates).newTransaction(recall.Plan{Guess: recall.Guess{IsMade: isMade}}, "").guess; got != want {
			t.Errorf("a plan with a guess: %t gives the warning %q, want %q", isMade, got, want)
		}
	}
}
