package deletion

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// damageRecords restarts the catalog in dir after catalogtest.DamageRecords.
func (f *fixture) damageRecords(dir, prefix string) {
	f.must(f.Close())
	catalogtest.DamageRecords(f.T, dir, prefix)

	f.Catalog, _ = catalogtest.Open(f.T, metadata.Config{Dir: dir, ID: catalogtest.NodeID})
	f.Cleanup(func() { _ = f.Close() })
}

func TestDamagedRecordIsNoPermission(t *testing.T) {
	type question = func(context.Context, *Keeper) error
	earlier := digest.FromString("earlier")
	findReasons := func(_ context.Context, k *Keeper) error {
		found, err := k.FindReasons(earlier, Criteria{Day: day, UsedAfter: time.Unix(1, 0)})
		if slices.Contains(found, Finding{Reason: TooManyOwners}) {
			t.Errorf("a failed search gives the reasons %v, want no claim about the number of images", found)
		}
		return err
	}
	findSubject := func(_ context.Context, k *Keeper) error {
		_, err := k.findSubjectElsewhere(earlier)
		return err
	}
	listUnneeded := func(ctx context.Context, k *Keeper) error {
		_, err := ListUnneeded(ctx, k.view, "app", Protection{}, earlier, nil)
		return err
	}
	checkNotListed := func(_ context.Context, k *Keeper) error {
		return Protection{}.checkNotListed(k.view, "app", "", earlier)
	}

	for name, row := range map[string]struct {
		prefix    string
		questions []question
	}{
		"a manifest":      {prefix: "\x10app\x00m", questions: []question{findReasons, findSubject, listUnneeded, checkNotListed}},
		"its last pull":   {prefix: "\x0capp\x00", questions: []question{findReasons}},
		"a tag's history": {prefix: "\x0c\x00sapp\x00", questions: []question{findReasons, findReasons}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				dir := t.TempDir()
				f, _ := newFixtureWithClock(t, func(m *catalogtest.Mesh) { m.Config.Dir = dir })
				f.push("earlier", "prod")
				f.push("current", "prod")
				f.must(f.RecordPulls(f.Context(), []metadata.Pull{{Repo: "app", Digest: earlier, At: f.LogTime()}}, false))
				f.must(f.RecordPulls(f.Context(), nil, true)) // unknown pulls must not hide the error either
				f.damageRecords(dir, row.prefix)

				f.must(f.newSource(pinImage("prod", "")).askKeeper("app", "", func(k *Keeper) error {
					for i, ask := range row.questions {
						if ask(t.Context(), k) == nil {
							t.Errorf("question %d has an answer, want an error", i)
						}
					}
					return nil
				}))
			})
		})
	}
}
