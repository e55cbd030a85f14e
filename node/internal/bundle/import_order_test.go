package bundle

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// ledgerWitness is a catalog that checks that the ledger knows each repository that gets a manifest.
type ledgerWitness struct {
	Catalog
	t      *testing.T
	ledger *edge.LedgerStore
}

func (c ledgerWitness) PutManifest(ctx context.Context, p metadata.Put) error {
	if !c.ledger.HasRepository(p.Repo) {
		c.t.Errorf("%s gets a manifest that the ledger lacks, so nothing would delete it after a crash", p.Repo)
	}
	return c.Catalog.PutManifest(ctx, p)
}

func TestAnImageEntersTheLedgerBeforeItsManifestIsStored(t *testing.T) {
	t.Parallel()
	for name, room := range map[string]int64{"with room": 1 << 30, "while room is made": 0} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				centre, site := newPair(t, 0)
				centre.setList(entry("old:v1", centre.push("old", "old")))
				site.importArchive(centre.export(nil), plainly)
				image := centre.push("app", "image")
				centre.setList(entry("app:v1", image))
				site.cfg.Catalog = ledgerWitness{site.catalog, t, edge.NewLedgerStore(site.cfg.Settings)}
				site.cfg.Disk = fixedRoom{site.cfg.Disk, room}
				site.cfg.Storage = func() (float64, bool) { return 1, true }

				site.importArchive(centre.export(nil), plainly)

				site.expectTag("app:v1", image)
			})
		})
	}
}

func TestAnImportRecordsItsStartBeforeItMovesATag(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		image := centre.push("app", "image")
		centre.setList(entry("app:v1", image))
		archive := centre.export(nil)
		site.importArchive(archive, plainly)
		_, err := site.catalog.DeleteTag(t.Context(), "app", "v1")
		site.must(err)

		for name, row := range map[string]struct {
			archive    []byte
			opts       admin.ImportOptions
			wantStarts int
		}{
			"a dry run":           {archive, admin.ImportOptions{DryRun: true}, 0},
			"no bundle":           {[]byte("text"), plainly, 0},
			"a truncated archive": {archive[:len(archive)-1024], plainly, 1},
		} {
			starts := 0
			ctx := oci.WithStartRecorder(t.Context(), func(string) { starts++ })
			if _, err := site.Import(ctx, bytes.NewReader(row.archive), "", row.opts); starts != row.wantStarts {
				t.Errorf("%s: the import returns %v after %d recorded starts, want %d", name, err, starts, row.wantStarts)
			}
		}

		t.Log("the same bundle again stores nothing, but sets the tag")
		isRecorded := false
		ctx := oci.WithStartRecorder(t.Context(), func(string) {
			time.Sleep(time.Second)
			tag, err := site.catalog.TagHere("app", "v1")
			isRecorded = err == nil && tag.Digest == ""
		})
		_, err = site.Import(ctx, bytes.NewReader(archive), "", plainly)
		site.must(err)
		site.expectTag("app:v1", image)
		if !isRecorded {
			t.Error("the tag was set before the start was recorded")
		}
	})
}

// syncCounter counts the round trips to the leader before an import plans.
type syncCounter struct {
	settings.Store
	syncs int
}

func (s *syncCounter) Sync(ctx context.Context) error {
	s.syncs++
	return s.Store.Sync(ctx)
}

func TestOnlyAnImportRightAfterADryRunPlansWithoutASync(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		isFirstDry, isSecondDry bool
		pause                   time.Duration
		wantSyncs               int
	}{
		"an import after a dry run": {true, false, dryRunTTL - time.Millisecond, 1},
		"a later import":            {true, false, dryRunTTL, 2},
		"a dry run after a dry run": {true, true, 0, 2},
		"an import after an import": {false, false, 0, 2},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) {
				site := newTestMesh(t, 0)
				counter := &syncCounter{Store: site.cfg.Settings}
				site.cfg.Settings = counter

				began := time.Now()
				site.must(site.catchUpForPlan(t.Context(), row.isFirstDry))
				time.Sleep(row.pause - time.Since(began))
				site.must(site.catchUpForPlan(t.Context(), row.isSecondDry))

				if counter.syncs != row.wantSyncs {
					t.Errorf("the two requests have caught up %d times, want %d", counter.syncs, row.wantSyncs)
				}
			})
		})
	}
}

// laggingReplica learns of a change only when it catches up.
type laggingReplica struct {
	Catalog
	applyChange func()
}

func (c laggingReplica) Sync(ctx context.Context) error {
	c.applyChange()
	return c.Catalog.Sync(ctx)
}

func TestAKeyThatIsRevokedAfterTheDryRunChangesNoImage(t *testing.T) {
	t.Parallel()
	for name, room := range map[string]int64{"with room": 1 << 30, "while room is made": 0} {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				centre, site := newPair(t, 0)
				centre.setList(entry("old:v1", centre.push("old", "old")))
				site.importArchive(centre.export(nil), plainly)
				image := centre.push("app", "image")
				centre.setList(entry("app:v1", image))
				archive := centre.export(nil)
				site.importArchive(archive, admin.ImportOptions{DryRun: true})

				deletions := &roomRecorder{Applier: site.cfg.Applier}
				site.cfg.Applier = deletions
				site.cfg.Disk = fixedRoom{site.cfg.Disk, room}
				site.cfg.Catalog = laggingReplica{site.catalog, func() { _ = site.Distrust(t.Context(), "", centre.publicKey()) }}
				_, err := site.Import(t.Context(), bytes.NewReader(archive), "", plainly)

				if !errors.Is(err, oci.ErrDenied) || len(deletions.requests) > 0 {
					t.Errorf("the import returns %v after %d requests for room; want %v after none", err, len(deletions.requests), oci.ErrDenied)
				}
				if _, err := site.catalog.ManifestHere("app", image.Digest); !oci.IsManifestUnknown(err) {
					t.Errorf("reading the bundle's image returns %v; want it unknown", err)
				}
			})
		})
	}
}
