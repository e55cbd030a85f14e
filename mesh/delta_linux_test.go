package mesh_test

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh"
)

// lostFile is a Scratch whose disk fails once it is mapped.
type lostFile struct {
	*os.File
	size   int64
	mapped []byte
}

func (f *lostFile) Size() int64 { return f.size }

func (f *lostFile) Map() (_ []byte, err error) {
	if f.mapped, err = syscall.Mmap(int(f.Fd()), 0, int(f.size), syscall.PROT_READ, syscall.MAP_SHARED); err != nil {
		return nil, err
	}
	return f.mapped, f.Truncate(0) // no page can be read any more
}

func (f *lostFile) Close() error {
	if f.mapped != nil {
		_ = syscall.Munmap(f.mapped)
		f.mapped = nil
	}
	return f.File.Close()
}

// TestUnreadableText: the sender cannot read the text of the base. That ends the difference,
// and not the process.
func TestUnreadableText(t *testing.T) {
	t.Parallel()
	u := newUpgrade(t, shortText)
	simnet.Run(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "text")
		_, ship := hubAndShip(t, u, option{config: func(cfg *mesh.BlobsConfig) {
			if cfg.Zone != "hub" {
				return
			}
			cfg.Scratch = func(_ context.Context, r io.Reader, _ int64) (mesh.Scratch, error) {
				f, err := os.Create(path)
				if err != nil {
					return nil, err
				}
				n, err := io.Copy(f, r)
				return &lostFile{File: f, size: n}, err
			}
		}})
		ship.mustRead(t, u.v2)
		if got := ship.deltaResults(); got != "broken 1" {
			t.Errorf("results: %s", got)
		}
	})
}
