package block

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

var errUnreadable = errors.New("unreadable")

// partlyUnreadable fails to list one prefix.
type partlyUnreadable struct {
	settings.Reader
	prefix string
}

func (r partlyUnreadable) List(prefix string) ([]settings.Record, error) {
	if prefix == r.prefix {
		return nil, errUnreadable
	}
	return r.Reader.List(prefix)
}

// A list without its blocks would lift them at every site.
func TestDirectivesNeedAllBlocksAndLifts(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		for _, prefix := range []string{f.ownTable().Prefix, liftedTable().Prefix} {
			err := f.FillDirectives(partlyUnreadable{f.cfg.Settings, prefix}, &sitelist.Directives{})
			if !errors.Is(err, errUnreadable) {
				f.Errorf("without %s, filling the directives gives %v, want %v", prefix, err, errUnreadable)
			}
		}
	})
}

func TestOnlyTheOldestLiftIsForgotten(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		var ids []string
		for i := range maxLifted + 2 {
			lost := admin.LostBlock{Block: sitelist.Block{Digest: digest.FromString(fmt.Sprint(i)), Reason: "bad"}}
			f.fleet.lost = []admin.LostBlock{lost}
			ids = append(ids, lost.ID())

			_, err := f.RemoveBlock(f.Context(), "ann", lost.Digest)
			f.must(err)
		}

		got := slices.Sorted(slices.Values(f.wantSent("").Lifted))
		if newest := slices.Sorted(slices.Values(ids[2:])); !slices.Equal(got, newest) {
			f.Errorf("after %d lifts, sites get %v, want the newest %d: %v", len(ids), got, maxLifted, newest)
		}
	})
}

func TestBlocksOfUpstreamsShareTheLimitOfAList(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		largest := f.newLargestBlock(fromUpstream)
		largest.OnlyIn = []string{"copy"}
		_, err := settings.Update(f.Context(), f.cfg.Settings, "", func(p *settings.Plan) error {
			return f.upstreamTable().Put(p, "largest", largest)
		})
		f.must(err)

		err = f.RecordUpstreamAnswer(f.Context(), "app", f.images["good"], "bad")

		if err == nil || f.CountBlocks() != 1 {
			f.Errorf("recording one more block gives %v and %d blocks, want an error and only the earlier one", err, f.CountBlocks())
		}
	})
}

func TestBlockHoldsAlthoughItsRollbacksCannotBeFound(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.cfg.FindRollbacks = func(context.Context, *admin.BlockChange) error { return errUnreadable }

		_, err := f.AddBlock(f.Context(), "ann", admin.NewBlock{Repository: "app", Digest: f.images["good"], Reason: "bad"})

		f.wantError(err, oci.ErrUnavailable)
		f.wantRefused("app", "good")

		_, err = f.AddBlock(f.Context(), "ann", admin.NewBlock{Repository: "app", Digest: f.images["arm"], Reason: "bad", DryRun: true})
		want(f, "the error of a dry run, which has blocked nothing", err, errUnreadable)
	})
}

func TestBlockListsItsPartsAndTagsInOrder(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		descending := slices.Sorted(slices.Values([]digest.Digest{f.images["amd"], f.images["arm"]}))
		slices.Reverse(descending)
		var entries []string
		for _, d := range descending {
			entries = append(entries, fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":1}`, f.types.Image, d))
		}
		f.push("descending", f.types.Index, `"manifests":[`+strings.Join(entries, ",")+"]")

		done := f.add("descending", admin.NewBlock{})

		var tags []string
		for _, tag := range done.Tags {
			tags = append(tags, fmt.Sprint(tag.Repository, "@", tag.Digest))
		}
		if len(done.Block.Parts) != 2 || !slices.IsSorted(done.Block.Parts) || len(tags) != 8 || !slices.IsSorted(tags) {
			f.Errorf("the block has the parts %v and the tags of %v, want 2 and 8, both sorted", done.Block.Parts, tags)
		}
	})
}

func TestRemovalOfABlockWarnsOfItsRecall(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.cfg.DescribeLiftedRecall = func(lifted admin.Block) []string { return []string{lifted.Digest.String()} }
		d := f.add("good", admin.NewBlock{}).Block.Digest

		done, err := f.RemoveBlock(f.Context(), "ann", d)

		if err != nil || !slices.Equal(done.Warnings, []string{d.String()}) {
			f.Errorf("the removal gives the warnings %q, %v; want those about the recall of %s", done.Warnings, err, d)
		}
	})
}

func TestAffectedTagsOfOneImageAreSortedByName(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		var targets []metadata.TagTarget
		for _, name := range []string{"amd", "arm", "index"} {
			for i := range 10 {
				targets = append(targets, metadata.TagTarget{Repo: "app", Tag: fmt.Sprint(name, i), Digest: f.images[name]})
			}
		}
		f.must(f.cfg.Catalog.SetTags(f.Context(), targets))

		for range 10 { // the images are found in a random order
			affected, err := f.listAffectedTags([]digest.Digest{f.images["amd"], f.images["arm"]})
			f.must(err)

			var names []string
			for _, tag := range affected {
				names = append(names, fmt.Sprint(tag.Repository, "@", tag.Digest, ":", tag.Tag))
			}
			if !slices.IsSorted(names) {
				f.Fatalf("the affected tags are %q, want them sorted", names)
			}
		}
	})
}

// Only the stored media type tells such an index from an image.
func TestDeletedIndexWithoutEntriesCanBeRead(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.push("empty", f.types.Index, `"annotations":{}`)
		_, err := f.cfg.Catalog.DeleteManifest(f.Context(), "app", f.images["empty"])
		f.must(err)

		if parts, err := f.listParts(f.Context(), "app", f.images["empty"]); len(parts) > 0 || err != nil {
			f.Errorf("the index has the parts %v, %v; want none", parts, err)
		}
	})
}

// unreadableStore fails to list any settings.
type unreadableStore struct{ settings.Store }

func (unreadableStore) List(string) ([]settings.Record, error) { return nil, errUnreadable }

// Members would confirm a lower revision without having the newest block.
func TestUnreadableBlocksHaveNoRevision(t *testing.T) {
	s := New(Config{Settings: unreadableStore{}, ReceivedRevision: func() uint64 { return 1 }})

	if revision, err := s.findRevision(nil); !errors.Is(err, errUnreadable) {
		t.Errorf("the revision of unreadable blocks is %d, %v; want %v", revision, err, errUnreadable)
	}
}
