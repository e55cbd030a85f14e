package backup

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/progresstest"
)

// listReportedSteps returns the steps that the client of run hears of. A step that has advanced ends with a plus sign.
func (m *testMesh) listReportedSteps(run func(context.Context) error) (steps []string) {
	m.Helper()
	for _, report := range progresstest.Record(m, run) {
		if report.Done > 0 {
			report.Step += "+"
		}
		steps = append(steps, report.Step)
	}
	return slices.Compact(steps)
}

// slowSnapshots is a testMesh whose snapshots take long enough for a report.
type slowSnapshots struct{ *testMesh }

func (s slowSnapshots) Backup(ctx context.Context) (*metadata.Backup, error) {
	progresstest.AwaitReport()
	return s.testMesh.Backup(ctx)
}

// Without reports, the client of a long backup or restore takes the node for stalled.
func TestEachLongStepIsReported(t *testing.T) {
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newTestMesh(t, "a")
		archive := m.makeArchive()
		m.archiver.cfg.Catalog = slowSnapshots{m}
		m.onTransfer = progresstest.AwaitReport
		backupSteps := []string{snapshotStep, "reading the blobs+", "reading the metadata"}
		mirrored := newLastCopy(digest.FromString("a"), OriginGone)
		visitBatch := func(visit func(metadata.Want) error) error {
			for range batchSize {
				m.must(visit(mirrored.Want))
			}
			return nil
		}

		for name, row := range map[string]struct {
			run  func(context.Context) error
			want []string
		}{
			"a backup": {
				run:  func(ctx context.Context) error { return m.archiver.Backup(ctx, io.Discard, true) },
				want: backupSteps,
			},
			"a backup at best effort": {
				run: func(ctx context.Context) error {
					return m.archiver.BackupBestEffort(ctx, io.Discard, true, false, strings.NewReader(""))
				},
				want: backupSteps,
			},
			"listing the last copies": {
				run: func(ctx context.Context) error {
					_, err := listLastCopies(ctx, visitBatch, m, false)
					return err
				},
				want: []string{"+"},
			},
			"locating them": {
				run: func(ctx context.Context) error {
					w := archiveWriter{cfg: m.archiver.cfg, lastCopies: []lastCopy{mirrored}}
					_, err := w.findUnheldLastCopies(ctx)
					return err
				},
				want: []string{"+"},
			},
			"a restore": {
				run: func(ctx context.Context) error {
					_, err := newTestMesh(t).archiver.Restore(ctx, strings.NewReader(archive))
					return err
				},
				want: []string{"loading the metadata"},
			},
		} {
			if got := m.listReportedSteps(row.run); !slices.Equal(got, row.want) {
				t.Errorf("%s reports the steps %q, want %q", name, got, row.want)
			}
		}
	})
}
