package bucket

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/node/internal/progresstest"
)

// watchProgress returns the report that a client gets after work, or the zero value if it gets none.
func (f *fixture) watchProgress(work func(context.Context) error) progress.Report {
	f.t.Helper()
	reports := progresstest.Record(f.t, work)
	if len(reports) == 0 {
		return progress.Report{}
	}
	return reports[len(reports)-1]
}

// A client gives up on a request that reports no progress.
func TestLongStepsReportTheirProgress(t *testing.T) {
	saved := digest.FromString("saved")
	other := admin.Bucket{URL: "s3://two"}
	for name, row := range map[string]struct {
		work         func(context.Context, *serverFixture) error
		wantStep     string
		wantPosition bool
	}{
		"leaving": {
			work:     func(ctx context.Context, f *serverFixture) error { return f.checkDisksSuffice(ctx, admin.Bucket{}, 1) },
			wantStep: "looking for", wantPosition: true,
		},
		"reading the marker": {
			work:     func(ctx context.Context, f *serverFixture) error { return f.requireMarker(ctx, other, markerOwn) },
			wantStep: "asking the members",
		},
		"a move": {
			work: func(ctx context.Context, f *serverFixture) error {
				document := settings.Document{Store: f.cfg.Settings, Sections: []settings.Section{f.Section()}}
				_, _, err := document.Apply(ctx, []byte("bucket: {url: s3://two}"), settings.ApplyOptions{DryRun: true})
				return err
			},
			wantStep: "comparing", wantPosition: true,
		},
		"a listing": {
			work: func(ctx context.Context, f *serverFixture) error {
				m := &move{Service: f.Service, from: f.current(), to: f.newTarget(other)}
				return m.dropListed(ctx, map[digest.Digest]int64{})
			},
			wantPosition: true,
		},
		"suspects": {
			work: func(ctx context.Context, f *serverFixture) error {
				return f.ContinueSave(ctx, admin.BucketSaveStep{ID: f.begin("s2").ID, Suspects: []digest.Digest{saved}})
			},
			wantStep: "examining",
		},
		"a take-over": {
			work: func(ctx context.Context, old *serverFixture) error {
				backup, err := old.catalog.Backup(old.t.Context())
				old.must(err)
				defer backup.Close()
				return newServerFixture(old.t).TakeOver(ctx, backup, time.Now(), admin.BucketTakeOver{Bucket: old.current().Bucket})
			},
			wantStep: "loading the metadata",
		},
	} {
		runWithServers(t, name, func(t *testing.T, f *serverFixture) {
			f.copyObjects(f.addSaved("saved"))

			got := f.watchProgress(func(ctx context.Context) error { return row.work(ctx, f) })

			if !strings.HasPrefix(got.Step, row.wantStep) || (got.Done > 0) != row.wantPosition {
				t.Errorf("the client hears %+v, want the step %q, with a position: %t", got, row.wantStep, row.wantPosition)
			}
		})
	}
}
