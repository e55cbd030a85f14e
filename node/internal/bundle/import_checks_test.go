package bundle

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
	"github.com/flotilla-registry/flotilla/node/internal/signing"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// tagBench is a site that stands in for the rest of its mesh, and fails as the test says.
type tagBench struct {
	api.Blobs // only HasLiveCopy and ConfirmInTwoZones are called

	centre, site                                             *testMesh
	isOwnRepository, areHoldersDown, isZoneDown, isImmutable bool
	blocked                                                  atomic.Pointer[digest.Digest]
	duringWait                                               func()
	confirmed                                                []digest.Digest
}

func (b *tagBench) HasLiveCopy(context.Context, digest.Digest) bool { return !b.areHoldersDown }

func (b *tagBench) ConfirmInTwoZones(_ context.Context, list func() ([]digest.Digest, error)) (err error) {
	b.duringWait()
	if b.isZoneDown {
		return oci.ErrUnavailable.Because("no second zone")
	}
	b.confirmed, err = list()
	return err
}

func (*tagBench) CountBlocks() int { return 1 }

func (*tagBench) RelayBlocks(context.Context) {}

func (*tagBench) AreBlocksConfirmed(context.Context) bool { return true }

func (b *tagBench) CheckManifest(_ string, d digest.Digest) error {
	if blocked := b.blocked.Load(); blocked != nil && d == *blocked {
		return oci.NewBlockedError(d, "bad")
	}
	return nil
}

func (b *tagBench) checkFromCentre(string) error {
	if b.isOwnRepository {
		return oci.ErrDenied
	}
	return nil
}

func newTagBench(t *testing.T) *tagBench {
	centre, site := newPair(t, 0)
	b := &tagBench{centre: centre, site: site, duringWait: func() {}}
	local := mirror.New(mirror.Config{Catalog: site.catalog, Log: site.cfg.Log})
	local.Use(localBlobs{store: site.store})
	t.Cleanup(local.Close)
	verifier := signing.New(signing.Config{Catalog: site.catalog, Settings: site.cfg.Settings, Now: time.Now, Log: site.cfg.Log})
	site.cfg.Applier = edge.NewApplier(edge.ApplierConfig{
		Protection: protectNothing(site.catalog),
		Catalog:    signing.CheckedCatalog{Catalog: site.catalog, Verifier: verifier},
		Ledger:     edge.NewLedgerStore(site.cfg.Settings), Mesh: local.MeshCopier(), Purge: site.purge, Now: time.Now, Log: site.cfg.Log,
		Immutable: func(_, _ string) bool { return b.isImmutable }, CheckFromCentre: b.checkFromCentre, Blocks: b,
		Confirm: func(ctx context.Context, repo string, d digest.Digest, filter oci.WalkFilter) error {
			return api.ConfirmImage(ctx, site.catalog, b, repo, d, filter)
		},
	})
	return b
}

// TestEveryWayToSetATagPassesEveryCheck continues the table of package api with site lists and bundles. They have a
// key or a centre in place of a sender, ignore quotas, and make room by themselves.
func TestEveryWayToSetATagPassesEveryCheck(t *testing.T) {
	t.Parallel()
	ways := map[string]func(context.Context, *tagBench) error{
		"site list": func(ctx context.Context, b *tagBench) error {
			_, err := b.site.cfg.Applier.Apply(ctx, b.centre.list, edge.ApplyOptions{})
			return err
		},
		"bundle": func(ctx context.Context, b *tagBench) error {
			_, err := b.site.Import(ctx, bytes.NewReader(b.centre.export([]digest.Digest{digestOf("layer")})), "", admin.ImportOptions{})
			return err
		},
	}
	deleteLayer := func(b *tagBench) {
		b.site.unlink("app", "layer")
		_, err := b.site.store.Remove(digestOf("layer"), time.Now().Add(time.Hour))
		b.site.must(err)
	}
	requireSignature := func(b *tagBench) {
		rule := settings.Change{Key: "require/prod", Value: []byte(`{"repositories":["app"],"tags":["prod"],"signedBy":"release"}`)}
		_, err := b.site.cfg.Settings.Change(b.site.t.Context(), "", rule)
		b.site.must(err)
	}
	block := func(b *tagBench) { b.blocked.Store(&b.centre.list.Images[0].Digest) }
	distrust := func(b *tagBench) { b.site.must(b.site.Distrust(b.site.t.Context(), "", b.centre.publicKey())) }
	makeOwn, makeImmutable := func(b *tagBench) { b.isOwnRepository = true }, func(b *tagBench) { b.isImmutable = true }
	duringWait := func(change func(*tagBench)) func(*tagBench) {
		return func(b *tagBench) { b.duringWait = func() { change(b) } }
	}
	checks := []struct {
		name    string
		arrange func(*tagBench)
		exempt  string // the way that must move the tag all the same
	}{
		{"trust", distrust, "site list"},
		{"trust withdrawn during the wait", duringWait(distrust), "site list"},
		{"own repository", makeOwn, "bundle"},
		{"own repository during the wait", duringWait(makeOwn), "bundle"},
		{"deleted layer", deleteLayer, ""},
		{"layer deleted during the wait", duringWait(deleteLayer), ""},
		{"live copy", func(b *tagBench) { b.areHoldersDown = true }, ""},
		{"second zone", func(b *tagBench) { b.isZoneDown = true }, ""},
		{"signature", requireSignature, ""},
		{"signature required during the wait", duringWait(requireSignature), ""},
		{"blocked", block, ""},
		{"blocked during the wait", duringWait(block), ""},
		{"immutable", makeImmutable, ""},
		{"immutable during the wait", duringWait(makeImmutable), ""},
	}
	for way, setTag := range ways {
		for _, check := range checks {
			t.Run(way+"/"+check.name, func(t *testing.T) {
				t.Parallel()
				simnet.Run(t, func(t *testing.T) {
					b := newTagBench(t)
					from, to := b.centre.push("app", "old"), b.centre.push("app", "new", "layer")
					b.centre.setList(entry("app:next", to)) // in a list of its own, because the bench takes one confirmation at a time
					b.site.importArchive(b.centre.export(nil), admin.ImportOptions{})
					b.centre.setList(entry("app:next", to), entry("app:prod", from))
					b.site.importArchive(b.centre.export(nil), admin.ImportOptions{})
					b.centre.setList(entry("app:next", to), entry("app:prod", to))
					check.arrange(b)
					t.Log(setTag(t.Context(), b))
					if way != check.exempt {
						b.site.expectTag("app:prod", from)
					} else if b.site.expectTag("app:prod", to); !slices.Contains(b.confirmed, digestOf("layer")) {
						t.Errorf("only %v are confirmed", b.confirmed)
					}
				})
			})
		}
	}
}
