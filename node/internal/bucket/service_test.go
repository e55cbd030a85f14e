package bucket

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

func TestBucketMayHaveOnlyMarkedBlobsAndLastCopies(t *testing.T) {
	runWithServers(t, "although it has all objects", func(t *testing.T, f *serverFixture) {
		unknown := digest.Digest("sha256:" + strings.Repeat("0", 64)) // it sorts before all others
		f.server.objects[unknown] = &fakeObject{}
		f.lastCopies[unknown] = true
		for name, row := range map[string]struct {
			blob digest.Digest
			want bool
		}{
			"a marked blob":            {blob: f.addSaved("saved"), want: true},
			"a marked, unlinked one":   {blob: f.mark(f.addUnlinked("cached", 6)), want: true},
			"a last copy":              {blob: f.addLastCopy("last"), want: true},
			"an unmarked blob":         {blob: f.addBlob("unsaved")},
			"one that an upstream has": {blob: f.addUnlinked("fetchable", 9)},
			"an unknown one":           {blob: unknown},
		} {
			if got := f.MayHave(t.Context(), row.blob); got != row.want {
				t.Errorf("the bucket may have %s: %t, want %t", name, got, row.want)
			}
		}

		for _, d := range []digest.Digest{unknown, digest.Digest("sha256:" + strings.Repeat("f", 64))} {
			if got := f.lookUpBlob(d); got.Digest != "" {
				t.Errorf("looking up the unknown blob %s gives %+v, want none", d, got)
			}
		}
	})
	simnet.Run(t, func(t *testing.T) {
		if f := newServerFixture(t); f.MayHave(t.Context(), f.addLastCopy("last")) {
			t.Error("a mesh without a bucket may have a last copy there, want none")
		}
	})
}

func TestInterruptedListOfBlobsIsAnError(t *testing.T) {
	runSaved(t, "and not an empty list", func(t *testing.T, f *fixture) {
		visit := func(metadata.BucketBlob) bool { return true }
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		if err := f.visitBlobs(ended, "", visit); !errors.Is(err, context.Canceled) {
			t.Errorf("listing without a caller gives %v, want %v", err, context.Canceled)
		}

		f.must(f.catalog.Close())
		if err := f.visitBlobs(t.Context(), "", visit); err == nil {
			t.Error("listing a closed catalog succeeds, want an error")
		}
	})
}

// The lookup reads the blob's links before its mark, and so fails with half of an answer.
func TestBlobWithADamagedMarkIsUnknown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const marksPrefix = "\x0c\x00b\x01"
		cfg := metadata.Config{Dir: t.TempDir(), ID: catalogtest.NodeID}
		f := newFixture(t, func(m *catalogtest.Mesh) { m.Config = cfg })
		f.must(f.catalog.LinkBlob(t.Context(), "app", f.layer, int64(len(layerContent)), time.Now()))
		f.must(f.apply("{url: s3://one}"))
		f.saveLayer()
		f.must(f.catalog.Close())

		catalogtest.DamageRecords(t, cfg.Dir, marksPrefix)
		f.cfg.Catalog, _ = catalogtest.Open(t, cfg)
		defer f.cfg.Catalog.Close()

		if got := f.lookUpBlob(f.layer); got.Digest != "" {
			t.Errorf("looking up the blob gives %+v, want none", got)
		}
	})
}
