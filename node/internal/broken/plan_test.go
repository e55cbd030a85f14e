package broken

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/census"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// releaseLab has the tag stable in repositories of one letter; the image a2 belongs to the repository a. One --together
// pin selects a, b and c, and another c and d.
type releaseLab struct {
	*registry
	isBlocked, isUnsigned map[digest.Digest]bool
}

func newReleaseLab(t *testing.T, level uint32, script string) *releaseLab {
	l := &releaseLab{newRegistry(t, level), map[digest.Digest]bool{}, map[digest.Digest]bool{}}
	l.IsBlocked = func(_ string, d digest.Digest) bool { return l.isBlocked[d] }
	l.CheckRequirements = func(_ context.Context, t metadata.TagTarget, _ []metadata.TagTarget, _ []oci.Manifest, _ oci.ManifestLoader) error {
		if l.isUnsigned[t.Digest] {
			return oci.ErrDenied.Because("it needs a signature")
		}
		return nil
	}
	l.ListSitePins = func() (pins []recall.SitePin, _ error) {
		for _, repos := range []string{"abc", "cd"} {
			pins = append(pins, recall.SitePin{
				Sites: "shop-*", IsTogether: true,
				SelectsRepository: func(name []string) bool { return strings.Contains(repos, name[0]) },
				MatchesTag:        func(recall.Tag) bool { return true },
			})
		}
		return pins, nil
	}
	for step := range strings.FieldsSeq(script) {
		time.Sleep(time.Millisecond) // below level 9, only the time tells transactions apart
		l.runStep(step)
	}
	return l
}

// runStep carries out a push such as a1, a batch such as a1+b1, or ACTION:ARGUMENT.
func (l *releaseLab) runStep(step string) {
	ctx := l.t.Context()
	var err error
	switch action, name, _ := strings.Cut(step, ":"); action {
	case "block":
		l.isBlocked[l.digests[name]] = true
	case "unsigned":
		l.isUnsigned[l.digests[name]] = true
	case "lose":
		l.set(census.Lost, name)
	case "bucket": // only the bucket has the layer, and is down
		l.Bucket = faultyBucket{oneBlobBucket{digest.FromString(name)}}
		l.set(census.Unavailable, name)
	case "siteblock":
		l.ListLostBlocks = func() []admin.LostBlock { return []admin.LostBlock{{Block: sitelist.Block{Digest: l.digests[name]}}} }
	case "mirrored":
		l.IsMirrored = func(repo string) bool { return repo == name }
		l.IsListed = func(_, _ string) bool { return false }
	case "unlisted":
		pins, _ := l.ListSitePins()
		pins[0].OffersImage = func(tag recall.Tag, d digest.Digest) bool { return tag.Repo != name[:1] || d != l.digests[name] }
		l.ListSitePins = func() ([]recall.SitePin, error) { return pins, nil }
	case "immutable":
		l.IsImmutable = func(repo, _ string) bool { return repo == name }
	case "rm":
		_, err = l.catalog.DeleteManifest(ctx, name[:1], l.digests[name])
	case "expire":
		_, err = l.catalog.DeleteManifest(metadata.WithActor(ctx, metadata.RetentionActor), name[:1], l.digests[name])
	case "untagged":
		l.push(name[:1], name)
	case "untag":
		_, err = l.catalog.DeleteTag(ctx, name, "stable")
	case "recall":
		l.recall(name)
	default:
		l.release(strings.Split(step, "+"))
	}
	l.must(err)
}

type faultyBucket struct{ oneBlobBucket }

func (faultyBucket) HasFault(context.Context) bool { return true }

func (l *releaseLab) release(names []string) {
	if len(names) == 1 {
		l.push(names[0][:1], names[0], "stable")
		return
	}
	var batch []metadata.TagTarget
	for _, name := range names {
		l.push(name[:1], name)
		batch = append(batch, metadata.TagTarget{Repo: name[:1], Tag: "stable", Digest: l.digests[name]})
	}
	l.must(l.catalog.SetTags(l.t.Context(), batch))
}

func (l *releaseLab) previewAndBlock(name string) admin.BrokenImage {
	return l.planAndBlock(name).Tags[0]
}

// planAndBlock makes the plan of a dry run, and then blocks the image.
func (l *releaseLab) planAndBlock(name string) admin.BlockChange {
	change := admin.BlockChange{Tags: []admin.BrokenImage{{Repository: name[:1], Tag: "stable", Digest: l.digests[name]}}}
	change.Block.Digest = l.digests[name]
	l.must(l.FindRollbacks(l.t.Context(), &change))
	l.isBlocked[l.digests[name]] = true
	return change
}

func (l *releaseLab) carryOut(b admin.BrokenImage) error {
	return l.RollBack(l.t.Context(), admin.Rollback{Repository: b.Repository, Tag: b.Tag, From: b.Digest, To: b.LastComplete, Plan: b.Plan})
}

func (l *releaseLab) recall(name string) (remark string) {
	l.upgrade()
	change := l.planAndBlock(name)
	planned := change.Tags[0]
	if planned.CanRollBack() {
		l.must(l.carryOut(planned))
	} else if len(change.Together) > 0 {
		l.must(l.RollBack(l.t.Context(), change.Together[0]))
	}
	return planned.Remark
}

func (l *releaseLab) expectServed(want string) {
	l.t.Helper()
	for name := range strings.FieldsSeq(want) {
		tag, err := l.catalog.TagHere(name[:1], "stable")
		if got := l.nameOf(tag.Digest); got != name || err != nil {
			l.t.Errorf("got %s, %v; want %s", got, err, want)
		}
	}
}

func TestRecallReturnsToTheLastGoodRelease(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name, script, bad, want, remark string
		needsStacks                     bool
	}{
		{name: "one tag", script: "x1 x2", bad: "x2", want: "x1"},
		{name: "first release", script: "x1", bad: "x1", want: "x1"},
		{name: "pushed twice", script: "x1 x2 x2", bad: "x2", want: "x1"},
		{name: "deleted", script: "x1 x2 x3 rm:x2", bad: "x3", want: "x1", remark: "it was deleted"},
		{name: "blocked", script: "x1 x2 x3 x4 block:x2 block:x3", bad: "x4", want: "x1", remark: "it is blocked"},
		{name: "blocked at sites", script: "x1 x2 x3 siteblock:x2", bad: "x3", want: "x1", remark: "sites still block"},
		{name: "all blocked", script: "x1 x2 block:x1", bad: "x2", want: "x2", remark: "it is blocked"},
		{name: "from before a rule", script: "x1 x2 unsigned:x1", bad: "x2", want: "x2", remark: "needs a signature"},
		{name: "taken back", script: "x1 x2 x3 x2", bad: "x2", want: "x1", remark: "rolled back"},
		{name: "released again", script: "x1 x2 x1 x2 x3", bad: "x3", want: "x2"},
		{name: "tag put back", script: "x1 x2 untag:x x2", bad: "x2", want: "x1"},
		{name: "batches", script: "a1+b1+x1 a2+b2+x2", bad: "a2", want: "a1 b1 x2"},
		{name: "first of two pushes", script: "a1 b1 a2 b2", bad: "a2", want: "a1 b1"},
		{name: "second of two pushes", script: "a1 b1 a2 b2", bad: "b2", want: "a1 b1"},
		{name: "pushes in another order", script: "a1 b1 b2 a2 a3 b3", bad: "b3", want: "a2 b2"},
		{name: "other tag unchanged", script: "a1+b1 a2+b2 a3+b2", bad: "a3", want: "a2 b2"},
		{name: "bad tag unchanged", script: "a1+b1 a2+b2 a3+b2", bad: "b2", want: "a1 b1"},
		{name: "batches that move one tag", script: "a1+b1 a2+b1 a2+b2", bad: "b2", want: "a2 b1", needsStacks: true},
		{name: "other tag taken back", script: "a1+b1 a2+b2 a1+b3", bad: "b3", want: "a1 b1", remark: "rolled back"},
		{name: "other image lost", script: "a1+b1 a2+b2 a3+b3 lose:b2", bad: "a3", want: "a1 b1", remark: "not complete"},
		{name: "other image blocked", script: "a1+b1 a2+b2 a3+b2 block:b2", bad: "a3", want: "a1 b1"},
		{name: "other image blocked at sites", script: "a1+b1 a2+b2 a3+b2 siteblock:b2", bad: "a3", want: "a1 b1"},
		{name: "other image broken, but unchanged", script: "a1+b1 a2+b2 a3+b2 lose:b2", bad: "a3", want: "a2 b2"},
		{name: "other tag has no way back", script: "a1+b1 a2+b2 block:b1 block:b2", bad: "a2", want: "a1 b2"},
		{name: "no whole release", script: "a1+b1 a2+b2 rm:b1", bad: "a2", want: "a2 b2", remark: "to mix releases"},
		{name: "other tag immutable", script: "a1+b1 a2+b2 immutable:b", bad: "a2", want: "a2 b2", remark: "immutable"},
		{name: "other tag mirrored", script: "a1+b1 a2+b2 mirrored:b", bad: "a2", want: "a1 b1", needsStacks: true},
		{name: "never at the sites", script: "a1+b1 a2+b2 a3+b3 unlisted:a2", bad: "a3", want: "a1 b1", remark: "never on the list"},
		{name: "newer tag", script: "a1+b1 a2+b2+c1 c2", bad: "a2", want: "a1 b1 c2", remark: "release lacks them: c:"},
		{name: "tag deleted and pushed again", script: "x1 x2 untag:x x3", bad: "x3", want: "x1", remark: "rolled back"},
		{name: "current image deleted", script: "a1+b1 a2+b2 rm:b2 a3+b3", bad: "a3", want: "a1 b1", remark: "rolled back"},
		{name: "two quick releases", script: "a1+b1 b2 a2 block:b1", bad: "a2", want: "a1 b2", remark: "between two pushes"},
		{name: "half of the first release", script: "a1 b1 a2+b2 block:b1", bad: "a2", want: "a2 b2", remark: "to mix releases"},
		{name: "new tag", script: "a1+b1 a2+b2+c1", bad: "c1", want: "a1 b1", needsStacks: true},
		{name: "new tag among pushes", script: "a1 b1 a2 c1 b2", bad: "c1", want: "a1 b1", needsStacks: true},
		{name: "new tag of an earlier release", script: "a1+b1 a2+c1 a3+b3", bad: "c1", want: "a1 b1", needsStacks: true},
		{name: "new tag, second recall", script: "a1+b1 a2+c1 a3+c2 recall:c2", bad: "c1", want: "a1", remark: "rolled back", needsStacks: true},
		{name: "new tag, repeated", script: "a0+b0 a1+b1 a2+c1 recall:c1 a3+b3", bad: "c1", want: "a3 b3", needsStacks: true},
		{name: "new tag, bad fix", script: "a1+b1 a2+c1 recall:c1 a3+b3 a4+c2", bad: "c2", want: "a3 b3", remark: "blocked", needsStacks: true},
		{name: "new tag, released again", script: "a1+b1 a2+c1 recall:a2 a3+b3", bad: "c1", want: "a1 b1", needsStacks: true},
		{name: "new tag, already left", script: "a0+b0 a1+b1 a2+b2 a3+c1 recall:a3 recall:a2", bad: "c1", want: "a1 b1"},
		{name: "new tag in a batch", script: "a1+b1 a1+c1 a2+b2", bad: "c1", want: "a1 b1", needsStacks: true},
		{name: "tag that completed the first release", script: "a1+b1 c1 a2+b2", bad: "c1", want: "a2 b2"},
		{name: "two recalls", script: "a1+b1 a2+b2 a3+b3 recall:a3", bad: "b2", want: "a1 b1", remark: "rolled back"},
		{name: "bad fix", script: "a1+b1 a2+b2 recall:a2 a3+b2", bad: "a3", want: "a1 b1"},
		{name: "shared tag returns", script: "a1+c1+d1 a2+c2+d2", bad: "a2", want: "a1 c1 d1"},
		{name: "shared tag stays", script: "c0 a1+c1+d1 a2+d2", bad: "a2", want: "a1 c1 d2"},
	} {
		for _, level := range []uint32{state.LevelLifecycle, state.LevelRecall} {
			if row.needsStacks && level < state.LevelRecall {
				continue
			}
			t.Run(fmt.Sprint(row.name, ", founded at level ", level), func(t *testing.T) {
				simnet.Run(t, func(t *testing.T) {
					l := newReleaseLab(t, level, row.script)
					if remark := l.recall(row.bad); !strings.Contains(remark, row.remark) || (row.remark == "" && remark != "") {
						t.Errorf("the remark is %q, want %q", remark, row.remark)
					}
					l.expectServed(row.want)
				})
			})
		}
	}
}

func TestABrokenTagReturnsToTheLastReleaseThatIsNotLost(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct{ script, want string }{
		"the other image is whole":         {script: "a1+b1 a2+b2 a3+b2", want: "a2"},
		"the other image is lost":          {script: "a1+b1 a2+b2 a3+b2 lose:b2", want: "a1"},
		"the other image is in the bucket": {script: "a1+b1 a2+b2 a3+b2 bucket:b2", want: "a2"},
		"the earlier one is in the bucket": {script: "a1 a2 a3 bucket:a2", want: "a2"},
		"the tag is immutable":             {script: "a1 a2 a3 immutable:a", want: "a2 immutable"},
		"the earlier one is deleted":       {script: "a1 a2 a3 rm:a2", want: "a1"},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, metadata.FeatureLevel, row.script+" lose:a3")

				if rows, _ := l.list("a"); !slices.Contains(rows, "a:stable a3 1+0 "+row.want) {
					t.Errorf("the broken images are %q; want a:stable to return to %s", rows, row.want)
				}
			})
		})
	}
}

func TestAnUnreadableSignatureIsNoObstacleOnlyWhileTheBucketIsDown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2")
		for name, row := range map[string]struct {
			bucket  Bucket
			refusal error
			want    string
		}{
			"the bucket is down":     {bucket: faultyBucket{}, refusal: oci.ErrUnavailable, want: "x1"},
			"the bucket is up":       {bucket: oneBlobBucket{}, refusal: oci.ErrUnavailable, want: "-"},
			"there is no bucket":     {refusal: oci.ErrUnavailable, want: "-"},
			"the signature is wrong": {bucket: faultyBucket{}, refusal: oci.ErrDenied, want: "-"},
		} {
			l.Bucket = row.bucket
			l.CheckRequirements = func(_ context.Context, target metadata.TagTarget, _ []metadata.TagTarget, _ []oci.Manifest, _ oci.ManifestLoader) error {
				return map[string]error{"stable": row.refusal}[target.Tag]
			}

			if got := l.nameOf(l.previewAndBlock("x2").LastComplete); got != row.want {
				t.Errorf("%s: the tag would return to %s; want %s", name, got, row.want)
			}
		}
	})
}

func TestARecallChecksAnExpiredImageWithTheSignaturesThatReturnWithIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "x1 x2")
		l.PlanUndelete = deletion.New(l.catalog, nil).PlanUndelete
		l.push("x", "xsig", oci.ReferrersTag(l.digests["x1"])+".sig")
		_, err := l.catalog.DeleteManifest(metadata.WithActor(t.Context(), metadata.RetentionActor), "x", l.digests["xsig"])
		l.must(err)
		l.runStep("expire:x1")
		l.CheckRequirements = func(_ context.Context, _ metadata.TagTarget, tags []metadata.TagTarget, added []oci.Manifest, _ oci.ManifestLoader) error {
			if len(tags) == 0 || len(added) == 0 {
				return oci.ErrDenied.Because("it needs a signature")
			}
			return nil
		}

		if planned := l.previewAndBlock("x2"); planned.LastComplete != l.digests["x1"] {
			t.Errorf("the plan is %+v; want a return to x1", planned)
		}
	})
}

func TestAnOutdatedPlanMovesNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "a1+b1 a2+b2")
		planned := l.previewAndBlock("a2")
		l.runStep("b3")
		if err := l.carryOut(planned); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("after a push: %v", err)
		}
		l.Catalog = racingCatalog{l.catalog, func() { l.runStep("b4") }}
		if err := l.carryOut(l.previewAndBlock("a2")); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("during a push: %v", err)
		}
		l.expectServed("a2 b4")
	})
}

func TestBrokenTagsReturnTogetherForAnOlderClient(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newReleaseLab(t, metadata.FeatureLevel, "a1+b1+c1 a2+b2+c2 lose:a2 lose:b2")
		list, err := l.ListBroken(t.Context(), metadata.Scope{}, func(string) bool { return true }, "")
		l.must(err)
		want := admin.Rollback{Repository: "c", Tag: "stable", From: l.digests["c2"], To: l.digests["c1"], Plan: list.Images[1].Plan}
		if !slices.Equal(list.Together, []admin.Rollback{want}) {
			t.Errorf("the list is %+v", list)
		}
		for _, b := range list.Images {
			b.Plan = ""
			l.must(l.carryOut(b))
			l.expectServed("a1 b1 c1")
		}
	})
}

// upgrade raises a mesh that was founded at an old level. What it has stored so far keeps its old form.
func (l *releaseLab) upgrade() {
	member := l.catalog.Members()[0]
	if member.Level < metadata.FeatureLevel {
		member.Level = metadata.FeatureLevel
		l.must(l.catalog.Join(l.t.Context(), member))
	}
}
