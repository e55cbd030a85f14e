package block

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// fixture is a Service over a real catalog, with a clock that stands still. It also plays the sites, and the member n2.
// The repositories app and copy have the images amd, arm and good, and an index of the first two. Each has its name as a tag.
type fixture struct {
	*testing.T
	*Service
	types      catalogtest.MediaTypes
	images     map[string]digest.Digest
	fleet      fakeFleet
	applied    uint64 // by n2
	received   []admin.Block
	receivedAt uint64
	receiveErr error
}

type fakeFleet struct {
	Fleet
	sites, unconfirmed int
	unheard            int
	lost               []admin.LostBlock
}

func (f *fakeFleet) CountSites() int                    { return f.sites }
func (f *fakeFleet) CountUnconfirmed([]admin.Block) int { return f.unconfirmed }
func (f *fakeFleet) ListLostBlocks() []admin.LostBlock  { return slices.Clone(f.lost) }
func (f *fakeFleet) CountUnheardSinceRestore() int      { return f.unheard }
func (f *fakeFleet) CountStates() (_, _ map[string]int) { return nil, nil }

func (f *fakeFleet) SurveyBlocks(context.Context, []admin.Block) (admin.BlockList, error) {
	return admin.BlockList{Lost: f.lost}, nil
}

func runWithFixture(t *testing.T, test func(*fixture)) {
	t.Parallel()
	catalogtest.RunWithMediaTypes(t, func(t *testing.T, types catalogtest.MediaTypes) {
		catalog := catalogtest.Found(t)
		now := time.Now()
		f := &fixture{T: t, types: types, images: map[string]digest.Digest{}}
		f.Service = New(Config{
			ListRunning: func(context.Context) ([]admin.RunningImageStatus, UnknownRuns) { return nil, UnknownRuns{} },
			Catalog:     catalog, Settings: api.Settings(catalog), Fleet: &f.fleet, Log: slog.New(slog.DiscardHandler),
			Members: &Confirmations{
				ListOthers: func() ([]metadata.Member, []string) { return []metadata.Member{{ID: "2", Name: "n2"}}, []string{"2"} },
				HasApplied: func(_ context.Context, id string, index uint64) bool { return id == "2" && f.applied >= index },
			},
			ListReceived:         func() ([]admin.Block, error) { return f.received, f.receiveErr },
			ReceivedRevision:     func() uint64 { return f.receivedAt },
			FindRollbacks:        func(context.Context, *admin.BlockChange) error { return nil },
			DescribeLiftedRecall: func(admin.Block) []string { return nil },
			Now:                  func() time.Time { return now },
		})
		describe := func(name string) string {
			return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":1,"platform":{"os":"linux","architecture":"%s64"}}`, f.types.Image, f.images[name], name)
		}
		for _, name := range []string{"amd", "arm", "good"} {
			f.images[name+" config"] = digest.FromString(name)
			f.push(name, f.types.Image, `"layers":[],"config":`+describe(name+" config"))
		}
		f.push("index", f.types.Index, `"manifests":[`+describe("amd")+","+describe("arm")+"]")
		test(f)
	})
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func want[T comparable](f *fixture, what string, got, want T) {
	f.Helper()
	if got != want {
		f.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func (f *fixture) wantError(err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Errorf("got %v, want %v", err, want)
	}
}

func (f *fixture) push(name, mediaType, fields string) {
	body := []byte(`{"schemaVersion":2,` + fields + "}")
	m, err := oci.ParseManifest(mediaType, digest.FromBytes(body), body)
	f.must(err)
	f.images[name] = m.Digest
	for _, repo := range []string{"app", "copy"} {
		for _, b := range m.Blobs {
			f.must(f.cfg.Catalog.LinkBlob(f.Context(), repo, b.Digest, b.Size, f.cfg.Catalog.LogTime()))
		}
		f.must(f.cfg.Catalog.PutManifest(f.Context(), metadata.Put{Repo: repo, Tags: []string{name}, Manifest: m, Body: body}))
	}
}

func (f *fixture) add(name string, request admin.NewBlock) admin.BlockChange {
	f.Helper()
	request.Repository = "app"
	request.Digest = f.images[name]
	request.Reason = cmp.Or(request.Reason, "bad")
	done, err := f.AddBlock(f.Context(), "ann", request)
	f.must(err)
	return done
}

func (f *fixture) remove(name string) error {
	_, err := f.RemoveBlock(f.Context(), "ann", f.images[name])
	return err
}

func (f *fixture) newBlock(name, from string, via ...string) admin.Block {
	return admin.Block{Block: sitelist.Block{Digest: f.images[name], Reason: "bad", Via: via}, From: from}
}

// newLargestBlock returns a block of the index that leaves no room in a list.
func (f *fixture) newLargestBlock(from string) admin.Block {
	b := f.newBlock("index", from)
	parts := slices.Repeat([]digest.Digest{f.images["arm"]}, 2000)
	b.Parts = parts[:sort.Search(len(parts), func(n int) bool {
		return sitelist.CheckBlocks([]sitelist.Block{{Digest: b.Digest, Reason: "bad", Parts: parts[:n+1]}}) != nil
	})]
	return b
}

// receive stores a site list with these blocks.
func (f *fixture) receive(blocks ...admin.Block) {
	f.received = blocks
	_, err := f.cfg.Catalog.Change(f.Context(), "", metadata.Change{Key: "list", Value: []byte("1")})
	f.must(err)
	records, err := f.cfg.Settings.List("list")
	f.must(err)
	f.receivedAt = records[0].Revision
}

func (f *fixture) listNames(match func(digest.Digest) bool) string {
	return strings.Join(slices.DeleteFunc(slices.Sorted(maps.Keys(f.images)), func(name string) bool { return !match(f.images[name]) }), " ")
}

func (f *fixture) wantRefused(repo, names string) {
	f.Helper()
	want(f, "refused in "+repo, f.listNames(func(d digest.Digest) bool { return f.CheckPull(repo, d) != nil }), names)
}

// wantSent compares the blocks that sites get, after those of the centre have been passed on.
func (f *fixture) wantSent(names string) (sent sitelist.Directives) {
	f.Helper()
	f.RelayBlocks(f.Context())
	f.must(f.FillDirectives(f.cfg.Settings, &sent))
	var got []string
	for i, b := range sent.Blocks {
		got = append(got, f.listNames(func(d digest.Digest) bool { return d == b.Digest }))
		want(f, "times rise", !b.Added.IsZero() && (i == 0 || b.Added.After(sent.Blocks[i-1].Added)), true)
	}
	want(f, "sent to sites", strings.Join(got, " "), names)
	return sent
}

func TestBlockCoversPlatformsInAllRepositoriesUntilItIsRemoved(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		want(f, "affected tags", len(f.add("index", admin.NewBlock{DryRun: true}).Tags), 6)
		f.wantRefused("app", "")
		first := f.add("index", admin.NewBlock{}).Block
		f.wantError(f.remove("amd"), oci.ErrDenied)
		f.wantError(f.remove("good"), oci.ErrNotFound)
		f.wantRefused("copy", "amd arm index")
		f.add("good", admin.NewBlock{})
		want(f, "a repeated block keeps its time", f.add("index", admin.NewBlock{}).Block.Added.Equal(first.Added), true)
		f.wantSent("index good")

		_, err := f.AddBlock(f.Context(), "ann", admin.NewBlock{Repository: "misspelt", Digest: first.Digest, Reason: "worse"})
		f.must(err)
		f.wantRefused("app", "amd arm good index")
		f.wantSent("good index")
		f.add("index", admin.NewBlock{OnlyIndex: true, Reason: "worse"})
		f.wantRefused("app", "good index")
		f.must(f.remove("index"))
		f.wantRefused("app", "good")

		_, err = f.cfg.Catalog.DeleteManifest(f.Context(), "app", first.Digest)
		f.must(err)
		want(f, "platforms of a deleted index", len(f.add("index", admin.NewBlock{}).Block.Parts), 2)
	})
}

func TestBlockThatSitesWouldIgnoreIsRefused(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		_, err := f.AddBlock(f.Context(), "ann", admin.NewBlock{Repository: "app", Digest: f.images["amd"], Reason: "two\nlines"})
		f.wantError(err, oci.ErrUnsupported)
		f.add("arm", admin.NewBlock{})
		f.wantSent("arm")
	})
}

func TestUnreadableBlocksRefuseEverything(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.receiveErr = errors.New("unreadable")
		_, err := f.LoadSet()
		f.wantError(err, f.receiveErr)
		f.wantError(f.CheckPull("app", f.images["good"]), f.receiveErr)
		f.wantError(f.CheckImage(f.Context(), "app", f.images["good"], nil), f.receiveErr)
		want(f, "confirmed", f.AreBlocksConfirmed(f.Context()), false)
		f.wantError(f.RecordUpstreamAnswer(f.Context(), "app", f.images["good"], "bad"), f.receiveErr)
		f.wantError(f.remove("good"), f.receiveErr)
	})
}

func TestImageWithABlockedPlatformIsNoGoodImage(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.add("arm", admin.NewBlock{})
		want(f, "cannot be tagged", f.listNames(func(d digest.Digest) bool { return f.CheckImage(f.Context(), "app", d, nil) != nil }), "arm index")
		f.wantError(f.CheckImage(f.Context(), "new", f.images["index"], metadata.NewLoader(f.cfg.Catalog, "app", nil)), oci.ErrDenied)
		own, err := f.LoadSet()
		f.must(err)
		limited := f.newBlock("good", fromUpstream)
		limited.OnlyIn = []string{"copy"}
		set := own.With(f.newBlock("amd config", "")).With(limited)
		want(f, "same digests", fmt.Sprint(own.HasSameDigests(own), own.HasSameDigests(set), set.HasSameDigests(set.With(limited))), "true false false")
		isApp := func(repo string) bool { return repo == "app" }
		for _, blocked := range []string{"arm index", "arm index outer"} {
			f.must(f.cfg.Catalog.ViewTags(func(view *metadata.TagView) error {
				found, err := set.FindImages(view)
				want(f, "no blocks", found.IsZero(), false)
				want(f, "repositories", fmt.Sprint(found.ListRepositories()), "[app copy]")
				want(f, "tags", strings.Join(slices.Sorted(maps.Keys(found.ListTagNames(isApp))), " "), blocked)
				want(f, "blocks added in app", len(found.ListBlocks(isApp)), 1)
				want(f, "covered", f.listNames(func(d digest.Digest) bool { return found.CoversAbsent("copy", d) }), "amd config arm good")
				want(f, "limited block", found.Has("copy", limited.Digest), true)
				for architecture, names := range map[string]string{"": blocked, "arm64": blocked, "amd64": "arm"} {
					var filter oci.WalkFilter
					if architecture != "" {
						filter.Platforms = []v1.Platform{{OS: "linux", Architecture: architecture}}
					}
					want(f, "for "+architecture, f.listNames(func(d digest.Digest) bool { return found.HasSelected(view, "app", d, filter) }), names)
				}
				return err
			}))
			f.push("outer", f.types.Index, fmt.Sprintf(`"manifests":[{"mediaType":%q,"digest":%q,"size":1}]`, f.types.Index, f.images["index"]))
		}
	})
}

func TestUpstreamDecidesOnlyInItsRepository(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.fleet.sites = 1
		answer := func(repo, name, reason string) {
			f.must(f.RecordUpstreamAnswer(f.Context(), repo, f.images[name], reason))
		}
		answer("app", "index", "bad")
		f.wantRefused("app", "amd arm index")
		f.wantRefused("copy", "")
		f.wantError(f.CheckImage(f.Context(), "app", f.images["arm"], nil), oci.ErrDenied)
		f.wantSent("")
		want(f, "members that lack it", len(f.ListUnconfirmedMembers(f.Context())), 1)
		answer("copy", "index", "bad")
		answer("app", "arm", "bad")
		answer("app", "index", "")
		f.add("good", admin.NewBlock{})
		answer("app", "good", "bad")
		want(f, "blocks", f.CountBlocks(), 4)
		answer("app", "good", "")
		f.wantRefused("app", "arm good")
		f.wantRefused("copy", "amd arm good index")
		f.must(f.remove("index"))
		f.wantRefused("copy", "good")
	})
}

func TestBlocksOfTheCentreReachOwnSitesAndOnlyItLiftsThem(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.applied = 1000
		f.add("good", admin.NewBlock{})
		f.receive(f.newBlock("amd", fromCentre), f.newBlock("arm", "bundle"))
		f.wantSent("good")
		want(f, "confirmed without sites", f.AreBlocksConfirmed(f.Context()), true)
		f.fleet.sites = 1
		want(f, "confirmed before it is sent", f.AreBlocksConfirmed(f.Context()), false)
		sent := f.wantSent("good amd")
		want(f, "time of the copy", f.wantSent("good amd").Blocks[1].Added, sent.Blocks[1].Added)
		want(f, "blocks", f.CountBlocks(), 3)
		want(f, "confirmed by all", f.AreBlocksConfirmed(f.Context()), true)
		f.fleet.unconfirmed = 1
		want(f, "confirmed while a site lacks it", f.AreBlocksConfirmed(f.Context()), false)
		f.wantError(f.remove("amd"), oci.ErrDenied)
		f.wantRefused("app", "amd arm good")
		f.add("amd", admin.NewBlock{})
		f.receive()
		f.wantSent("good amd")
		f.wantRefused("app", "amd good")
	})
}

func TestBlockThatReturnsThroughARingCanEnd(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.applied = 1000
		f.fleet = fakeFleet{sites: 2, unconfirmed: 2}
		f.add("amd", admin.NewBlock{})
		f.receive(f.newBlock("amd", fromCentre, f.cfg.Catalog.Cluster().ID, "next"), f.newBlock("arm", fromCentre, "far", "next"))
		f.wantSent("amd arm")
		want(f, "blocks", f.CountBlocks(), 2)
		want(f, "confirmed while two sites lack it", f.AreBlocksConfirmed(f.Context()), false)
		f.fleet.unconfirmed = 1
		want(f, "confirmed while the next site waits", f.AreBlocksConfirmed(f.Context()), true)
		done, err := f.RemoveBlock(f.Context(), "ann", f.images["amd"])
		f.must(err)
		want(f, "warnings about the echo", len(done.Warnings), 0)
		f.wantSent("arm")
		want(f, "blocks until the removal has gone round", f.CountBlocks(), 2)
	})
}

func TestMemberMustConfirmEachNewBlock(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.receive()
		want(f, "confirmed with a list without blocks", f.AreBlocksConfirmed(f.Context()), true)
		for _, name := range []string{"amd", "arm"} {
			want(f, "unconfirmed", fmt.Sprint(f.add(name, admin.NewBlock{}).Unconfirmed), "[n2]")
			f.applied = f.Revision()
			want(f, "confirmed", f.AreBlocksConfirmed(f.Context()), true)
			f.receive(f.newBlock(name, fromCentre))
			want(f, "confirmed without the list", f.AreBlocksConfirmed(f.Context()), false)
			f.applied = f.receivedAt
			want(f, "confirmed with the list", f.AreBlocksConfirmed(f.Context()), true)
			f.applied = 0 // n2 stops answering
			f.receive(f.received...)
			want(f, "confirmed after a list with the same blocks", f.AreBlocksConfirmed(f.Context()), true)
		}
	})
}

func TestLostBlockStaysUntilItIsAddedOrLifted(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.fleet.sites = 1
		for _, name := range []string{"amd", "arm", "good"} {
			f.fleet.lost = append(f.fleet.lost, admin.LostBlock{Block: f.newBlock(name, "").Block})
		}
		f.add("amd", admin.NewBlock{})
		f.must(f.remove("arm"))
		f.receive(f.newBlock("good", "bundle"))
		want(f, "lifted", strings.Join(f.wantSent("amd").Lifted, " "), f.fleet.lost[1].ID())
		want(f, "still lost", fmt.Sprint(f.ListLostBlocks()), fmt.Sprint(f.fleet.lost[2:]))
	})
}

// Sites refuse a whole list if its blocks are malformed or too many.
func TestReceivedBlocksKeepTheLimitsOfAList(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		want(f, "a malformed reason is refused", f.RecordUpstreamAnswer(f.Context(), "app", f.images["arm"], "two\nlines") != nil, true)
		f.fleet.sites = 1
		f.add("good", admin.NewBlock{})
		largest := f.newLargestBlock(fromCentre)
		f.receive(largest, f.newBlock("amd", fromCentre))
		f.wantSent("good amd")

		f.must(f.remove("good"))
		later := f.newBlock("arm", fromCentre)
		later.Added = time.Unix(1, 0)
		f.receive(later, largest)
		f.wantSent("index")
		_, err := f.AddBlock(f.Context(), "ann", admin.NewBlock{Repository: "app", Digest: f.images["good"], Reason: "bad"})
		f.wantError(err, oci.ErrUnsupported)
		f.must(f.RecordUpstreamAnswer(f.Context(), "app", f.images["good"], "bad")) // upstreams have a limit of their own
	})
}

func TestRefusedPullIsCountedAndNamesTheBlock(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.add("arm", admin.NewBlock{Reason: "it crashes"})
		f.must(f.CheckPull("app", f.images["good"]))
		f.must(f.CheckPull("app", f.images["amd"]))

		refusal, _ := errors.AsType[*oci.Error](f.CheckPull("app", f.images["arm"]))

		d, reason := oci.ParseBlockedMessage(refusal.Message) // as a mesh that mirrors this one does
		want(f, "blocked image", d, f.images["arm"])
		want(f, "reason", reason, "it crashes")
		want(f, "refused pulls", f.refusedPulls.Load(), 1)
	})
}

func TestInterruptedCheckPassesNoImage(t *testing.T) {
	runWithFixture(t, func(f *fixture) {
		f.add("arm", admin.NewBlock{})
		ctx, cancel := context.WithCancel(f.Context())
		cancel()

		f.wantError(f.CheckImage(ctx, "app", f.images["index"], nil), context.Canceled)
	})
}
