package main

import (
	"archive/tar"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
)

// badSnapshot: a node ended after it had received a snapshot and before it made
// that its state, and now the snapshot is damaged. The node goes on with all that
// it has acknowledged, or ends and says why; then the disk reads well again.
func badSnapshot(ctx context.Context, w *world, _ options) error {
	const before, after = 10, 5
	n := w.mesh[0]
	push := func(k int) (*image, error) {
		repo, tag := w.key(k % tags)
		i := w.image(k, repo, 2000)
		return i, w.push(ctx, n, i, tag)
	}
	var older, newest *snapshot
	for k := range before {
		if _, err := push(k); err != nil {
			return err
		}
		if k == 0 {
			var err error
			if older, err = w.snapshot(ctx, n, 1); err != nil {
				return err
			}
		}
	}
	if err := n.Copy(ctx); err != nil {
		return err
	}
	i := w.images.pick(0, true)
	for k := range before { // names that no promise is about
		if err := w.client.putManifest(ctx, n, i.repo, fmt.Sprint("probe", k), i.manifest); err != nil {
			return err
		}
	}
	newest, err := w.snapshot(ctx, n, 2)
	if err != nil {
		return err
	}
	if err := errors.Join(n.PutBack(ctx), older.write(n), newest.write(n)); err != nil {
		return err
	}
	half := int64(len(newest.stream) / 2)
	if err := rig.FlipByte(newest.file(n), half); err != nil {
		return err
	}
	if err := n.Start(); err != nil {
		return err
	}
	n.MayEnd()
	w.report.add(func(r *report) { r.snapshots++ })
	if err := await(ctx, 30*time.Second, n.Name+" takes writes, or has ended", func() bool { return !n.Runs() || w.client.writable(ctx, n) }); err != nil {
		w.fail("snapshot", "%v", err)
	}
	if !n.Runs() {
		w.say("  %s has ended: %s", n.Name, n.LastWords())
		if err := errors.Join(rig.FlipByte(newest.file(n), half), n.Start()); err != nil {
			return err
		}
	}
	if _, err := w.recover(ctx); err != nil {
		return err
	}
	for k := range after {
		i, err := push(before + k)
		if err != nil {
			return err
		}
		if err := w.pull(ctx, n, i); err != nil {
			w.fail("snapshot", "%s has acknowledged a push after it started with a damaged snapshot: %v", n.Name, err)
		}
	}
	return ctx.Err()
}

// snapshot is one as a node keeps it that has received it from a leader.
type snapshot struct {
	meta   map[string]any
	stream []byte
}

// snapshot returns the names that a node holds now as a snapshot of its mesh of
// one.
func (w *world) snapshot(ctx context.Context, n *rig.Node, number int) (*snapshot, error) {
	s, err := w.client.status(ctx, n)
	if err != nil {
		return nil, err
	}
	if len(s.Members) != 1 {
		return nil, fmt.Errorf("%d members", len(s.Members))
	}
	h, err := w.stateHash(ctx, n)
	if err != nil {
		return nil, err
	}
	file := filepath.Join(w.dir, fmt.Sprintf("backup%d.tar", number))
	if err := w.admin(ctx, n, "backup", "--with-blobs=false", file); err != nil {
		return nil, err
	}
	stream, err := names(file)
	if err != nil {
		return nil, err
	}
	id := s.Members[0].ID
	return &snapshot{stream: stream, meta: map[string]any{
		"Version": 1, "ID": fmt.Sprintf("%d-%d-%d", s.Term, h.Index, number), "Index": h.Index, "Term": s.Term,
		"Configuration":      map[string]any{"Servers": []any{map[string]any{"Suffrage": 0, "ID": id, "Address": id}}},
		"ConfigurationIndex": 1, "Size": len(stream), "Number": number, "Applied": h.Index,
	}}, nil
}

// names reads the names out of a backup.
func names(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for archive := tar.NewReader(f); ; {
		entry, err := archive.Next()
		if err != nil {
			return nil, fmt.Errorf("read a backup: %w", err)
		}
		if entry.Name == admin.BackupMetadataEntry {
			return io.ReadAll(archive)
		}
	}
}

func (s *snapshot) folder(n *rig.Node) string {
	return filepath.Join(n.Snapshots(), s.meta["ID"].(string))
}
func (s *snapshot) file(n *rig.Node) string { return filepath.Join(s.folder(n), "stream") }

// write puts the snapshot beside those that the node has.
func (s *snapshot) write(n *rig.Node) error {
	meta, err := json.Marshal(s.meta)
	if err != nil {
		return err
	}
	return errors.Join(
		os.Mkdir(s.folder(n), 0o700),
		os.WriteFile(s.file(n), s.stream, 0o600),
		os.WriteFile(filepath.Join(s.folder(n), "meta.json"), meta, 0o600))
}
