package block

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// wantWarnings expects one warning for each of parts, in that order.
func (f *fixture) wantWarnings(what string, done admin.BlockChange, parts ...string) {
	f.Helper()
	if !slices.EqualFunc(done.Warnings, parts, strings.Contains) {
		f.Errorf("%s gives the warnings %q; want those with %q", what, done.Warnings, parts)
	}
}

func TestNewBlockWarnsOfWhatItLeavesOpen(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.wantWarnings("a block that a member lacks", f.add("good", admin.NewBlock{}), "n2")
		f.wantWarnings("a dry run", f.add("good", admin.NewBlock{DryRun: true}))

		f.applied = 1000
		f.wantWarnings("a first block", f.add("index", admin.NewBlock{OnlyIndex: true}))
		f.wantWarnings("another reason", f.add("index", admin.NewBlock{OnlyIndex: true, Reason: "worse"}), `reason was "bad"`)
		f.wantWarnings("a wider block", f.add("index", admin.NewBlock{Reason: "worse"}))
		f.wantRefused("app", "amd arm good index")
		f.wantWarnings("a narrower block", f.add("index", admin.NewBlock{OnlyIndex: true, Reason: "worse"}), "lifts the block of the image's platforms")

		f.images["absent"] = digest.FromString("absent")
		f.wantWarnings("an unknown image", f.add("absent", admin.NewBlock{}), "app@"+f.images["absent"].String()+" cannot be read")

		f.fleet.unheard = 1
		f.wantWarnings("a restored centre", f.add("good", admin.NewBlock{}), "have not reported since")
	})
}

func TestRemovalWarnsOfTheBlocksThatRemain(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		for _, name := range []string{"good", "amd", "arm"} {
			f.add(name, admin.NewBlock{})
		}
		index := f.newBlock("index", "bundle")
		index.Parts = []digest.Digest{f.images["amd"]}
		f.receive(index, f.newBlock("arm", fromCentre), f.newBlock("arm", fromCentre))

		for _, isDryRun := range []bool{true, false} {
			for name, parts := range map[string][]string{
				"good": nil,
				"amd":  {fmt.Sprint(f.images["amd"], " stays blocked as a part of ", index.Digest)},
				"arm":  {fmt.Sprint(f.images["arm"], " stays blocked by the centre")},
			} {
				done, err := f.RemoveBlock(oci.WithDryRun(f.Context(), isDryRun), "ann", f.images[name])
				f.must(err)
				f.wantWarnings(fmt.Sprintf("removing %s (dry run: %t)", name, isDryRun), done, parts...)
			}
		}

		f.receive(f.newBlock("good", "bundle"))
		f.wantError(f.remove("good"), oci.ErrDenied)
	})
}

// actorLog records who changes the settings.
type actorLog struct {
	settings.Store
	actors []string
}

func (l *actorLog) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	l.actors = append(l.actors, actor)
	return l.Store.Change(ctx, actor, changes...)
}

func TestBlockRecordsWhoAddedItWhenAndWhichTagsItHits(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.add("amd", admin.NewBlock{})
		later := f.cfg.Now().Add(time.Hour)
		f.cfg.Now = func() time.Time { return later }
		log := &actorLog{Store: f.cfg.Settings}
		f.cfg.Settings = log

		added := f.add("good", admin.NewBlock{})
		removed, err := f.RemoveBlock(f.Context(), "bob", f.images["good"])
		f.must(err)

		want(f, "actors", strings.Join(log.actors, " "), "ann bob")
		want(f, "author", added.Block.By, "ann")
		want(f, "has the present time", added.Block.Added.Equal(later), true)
		want(f, "applied everywhere", added.Everywhere && removed.Everywhere, true)
		first := added.Tags[0]
		want(f, "first tag", fmt.Sprint(first.Repository, ":", first.Tag, "@", first.Digest), fmt.Sprint("app:good@", f.images["good"]))
	})
}

// A replica that is behind may lack the index, and its platforms would stay unblocked.
func TestNoBlockIsAddedAtAReplicaThatCannotCatchUp(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.cfg.Catalog = catalogtest.Found(f.T) // the settings stay in the first catalog
		f.must(f.cfg.Catalog.Close())

		_, err := f.AddBlock(f.Context(), "ann", admin.NewBlock{Repository: "app", Digest: f.images["index"], Reason: "bad"})

		f.wantError(err, oci.ErrUnavailable)
		f.wantRefused("app", "")
	})
}

func TestBlockDoesNotCallUnreadableTagsUnaffected(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.cfg.Members.HasApplied = func(context.Context, string, uint64) bool { return f.cfg.Catalog.Close() == nil }

		_, err := f.AddBlock(f.Context(), "ann", admin.NewBlock{Repository: "app", Digest: f.images["good"], Reason: "bad"})

		f.wantError(err, oci.ErrUnavailable)
	})
}

func TestOwnBlockDoesNotDependOnTheSameBlockOfAnUpstream(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.must(f.RecordUpstreamAnswer(f.Context(), "app", f.images["good"], "bad"))
		stored, err := readBlocks(f.upstreamTable(), f.cfg.Settings)
		f.must(err)
		want(f, "has the present time", stored[0].Added.Equal(f.cfg.Now()), true)
		version := f.cfg.Settings.Version()
		f.must(f.RecordUpstreamAnswer(f.Context(), "app", f.images["good"], "still bad"))
		want(f, "version of the settings after a repeated answer", f.cfg.Settings.Version(), version)

		f.add("good", admin.NewBlock{})

		f.wantRefused("copy", "good")
		f.wantSent("good")
	})
}
