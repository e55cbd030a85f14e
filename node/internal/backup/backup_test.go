package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

var errLocalBackupRead = errors.New("the local metadata was read")

// leaderlessCatalog reaches no leader, and reports a read of its own metadata as an error.
type leaderlessCatalog struct{ Catalog }

func (leaderlessCatalog) Backup(context.Context) (*metadata.Backup, error) {
	return nil, oci.ErrUnavailable
}

func (leaderlessCatalog) LocalBackup(context.Context) (*metadata.Backup, time.Time, error) {
	return nil, time.Time{}, errLocalBackupRead
}

func TestStaleBackupMustBeAllowed(t *testing.T) {
	a := &Archiver{cfg: Config{Catalog: leaderlessCatalog{}, Log: slog.New(slog.DiscardHandler)}}
	var out bytes.Buffer
	err := a.BackupBestEffort(t.Context(), &out, false, false, strings.NewReader(""))
	if !errors.Is(err, oci.ErrUnavailable) || !strings.Contains(err.Error(), "the mesh's secret") || out.Len() > 0 {
		t.Errorf("not allowed: %d bytes, %v", out.Len(), err)
	}
	if err := a.BackupBestEffort(t.Context(), &out, false, true, strings.NewReader("")); !errors.Is(err, errLocalBackupRead) {
		t.Errorf("allowed: %v", err)
	}
}

// emptyMesh is a Catalog and a Disk that let a restore begin.
type emptyMesh struct {
	Catalog
	Disk
}

func (emptyMesh) Full() error                { return nil }
func (emptyMesh) Sync(context.Context) error { return nil }
func (emptyMesh) CheckRestorable() error     { return nil }
func (emptyMesh) LogTime() time.Time         { return time.Time{} }

func TestAStalledSourceIsNotCalledDamaged(t *testing.T) {
	a := &Archiver{cfg: Config{Catalog: emptyMesh{}, Disk: emptyMesh{}}}
	for cause, want := range map[error]string{os.ErrDeadlineExceeded: "stopped arriving", io.ErrUnexpectedEOF: "ends early"} {
		_, err := a.Restore(t.Context(), iotest.ErrReader(oci.ErrUploadInvalid.Wrap(cause)))
		if answer, ok := errors.AsType[*oci.Error](err); !ok || !strings.Contains(answer.Message, want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
