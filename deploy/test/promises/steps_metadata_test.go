//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// metadataFiles holds the files that each variant of damageMetadata overwrites.
var metadataFiles = map[string][]string{
	"state":    {"raft/state/db-*/MANIFEST-*"},
	"log":      {"raft/raft/*.wal"},
	"votes":    {"raft/raft/wal-meta.db"},
	"identity": {"node.json", "node.key"},
	"both":     {"raft/state/db-*/MANIFEST-*", "raft/raft/*.wal"},
}

// drawMetadataDamage leaves a whole copy of everything, so all promises must hold afterwards.
func (d drawer) drawMetadataDamage() step {
	return step{at: d.pickPlace(shop|ship, d.pickNode()), how: pick(d.t, "state", "log", "votes", "identity")}
}

// damageMetadata stops one node, overwrites the start of the files that how names with zeros, and starts it once.
// With how=deleted, it deletes all metadata instead.
func (w *world) damageMetadata(ctx context.Context, s step) error {
	if err := w.bringBack(ctx, s.at); err != nil {
		return err
	}
	m := w.machinesAt(s.at)[0]
	if s.how == "log" || s.how == "both" {
		m.stop(syscall.SIGTERM) // after a kill, the log of a lone node would have the only copy of its last changes
	} else {
		m.stop(syscall.SIGKILL)
	}
	var err error
	if s.how == "deleted" {
		err = os.RemoveAll(filepath.Join(m.Data, "raft"))
	}
	for _, pattern := range metadataFiles[s.how] {
		files, _ := filepath.Glob(filepath.Join(m.Data, pattern))
		if len(files) == 0 {
			return fmt.Errorf("%w: no file matches %s", errStuck, pattern)
		}
		for _, file := range files {
			err = errors.Join(err, zeroStartOfFile(file))
		}
	}
	return errors.Join(err, w.bringBack(ctx, s.at))
}

func zeroStartOfFile(name string) error {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, 8<<10))
	return errors.Join(err, f.Close())
}
