//go:build linux && amd64

package promises

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// archiveEntry is a file in a backup.
type archiveEntry struct {
	header *tar.Header
	body   []byte
}

// readEntries returns the entries of an archive up to its end, or to where it breaks off.
func readEntries(archive []byte) (entries []archiveEntry) {
	for reader := tar.NewReader(bytes.NewReader(archive)); ; {
		header, err := reader.Next()
		if err != nil {
			return entries
		}
		body, err := io.ReadAll(reader)
		if err != nil {
			return entries
		}
		entries = append(entries, archiveEntry{header, body})
	}
}

// takeIncrement is "flotilla backup --incremental" on top of the last backup. It returns an archive with the blobs of both.
func (w *world) takeIncrement(ctx context.Context) ([]byte, error) {
	var entries []archiveEntry
	var known []string
	for _, e := range readEntries(w.backup) {
		if strings.HasPrefix(e.header.Name, admin.BackupBlobsPrefix) {
			entries = append(entries, e)
			known = append(known, fmt.Sprintln(digest.FromBytes(e.body), len(e.body)))
		}
	}
	slices.Sort(known)
	increment, err := readArchive(w.operator().BackupBestEffort(ctx, true, strings.NewReader(strings.Join(known, ""))))
	var whole bytes.Buffer
	writer := tar.NewWriter(&whole)
	for _, e := range append(entries, readEntries(increment)...) {
		err = cmp.Or(err, writer.WriteHeader(e.header), errorOf(writer.Write(e.body)))
	}
	err = cmp.Or(err, writer.Close())
	return whole.Bytes(), err
}

// checkCalledComplete returns a denial if both the report of a backup and the name of its metadata say that it lacks
// blobs. The command reads the one, and a restore the other.
func checkCalledComplete(archive []byte) error {
	var report admin.BackupReport
	hasMetadata := false
	for _, e := range readEntries(archive) {
		hasMetadata = hasMetadata || e.header.Name == admin.BackupMetadataEntry
		if e.header.Name == admin.BackupReportEntry {
			if err := json.Unmarshal(e.body, &report); err != nil {
				return err
			}
		}
	}
	if report.MissingTotal > 0 && !hasMetadata {
		return &denial{claimRestore, fmt.Sprintf("%+v", report)}
	}
	return nil
}

// expectInBackup pulls a tag that the upstream has deleted. The mesh notes the deletion in the background, and its
// backups must have the image from then on.
func (w *world) expectInBackup(ctx context.Context, s step) error {
	return w.expect(ctx, claimRestore, func() error {
		err := cmp.Or(w.pullImage(ctx, s), w.backUp(ctx, s))
		if err == nil && !bytes.Contains(w.backup, buildImage(s.image).topLayer().body) {
			return fmt.Errorf("the backup lacks a layer of %s", s.target())
		}
		return err
	})
}

// stopHolders kills the nodes that have the top layer of an image, until the next heal.
func (w *world) stopHolders(_ context.Context, s step) error {
	for _, m := range w.listHolders(buildImage(s.image).topLayer()) {
		m.stop(syscall.SIGKILL)
	}
	return nil
}

// rotFile overwrites all copies of an image's top layer at the centre, and tells no node.
func (w *world) rotFile(_ context.Context, s step) (err error) {
	layer := buildImage(s.image).topLayer()
	for _, m := range w.listHolders(layer) {
		file := m.findFile(layer)
		err = errors.Join(err, os.Chmod(file, 0o600), os.WriteFile(file, make([]byte, layer.Size), 0o600))
	}
	return err
}

// describeSettings returns the configuration document, and the settings that are not in it.
func (w *world) describeSettings(ctx context.Context) (string, error) {
	text, err := w.readSettings(ctx)
	if err != nil {
		return "", err
	}
	key, keyErr := w.operator().SigningKey(ctx, false)
	sites, sitesErr := w.operator().Sites(ctx, admin.SiteQuery{})
	for _, site := range sites.Sites {
		text += fmt.Sprintln("site", site.Name, site.MeshID, site.Allow)
	}
	return text + key.Key, cmp.Or(keyErr, sitesErr)
}

// checkRestore takes a backup as how says, and restores it. The new mesh must have all settings, manifests and tags,
// and serve the confirmed ones.
func (w *world) checkRestore(ctx context.Context, s step) error {
	settings, settingsErr := w.describeSettings(ctx)
	content, contentErr := w.readInventory(ctx)
	if err := cmp.Or(settingsErr, contentErr, w.backUp(ctx, s)); err != nil {
		return err
	}
	if !strings.Contains(settings, "copies: 2") {
		for _, m := range w.centre {
			m.Replicas = 0 // a number that the new mesh has set itself would stay
		}
	}
	w.setCut("upstream", true) // until the next heal, so that nothing but the backup fills the new mesh
	if err := w.restoreBackup(ctx, s); err != nil {
		return err
	}
	if err := w.expect(ctx, claimRestore, func() error {
		if got, err := w.describeSettings(ctx); got != settings {
			return cmp.Or(err, fmt.Errorf("the settings are\n%s\ninstead of\n%s", got, settings))
		}
		if got, err := w.readInventory(ctx); !got.equal(content) {
			return cmp.Or(err, fmt.Errorf("there are %d of %d manifests, and the tags %v",
				len(got.manifests), len(content.manifests), got.tags))
		}
		return w.checkRestoredAuditTrail(ctx)
	}); err != nil {
		return err
	}
	return w.pullTargets(ctx, claimRestore, w.nodeAt(s.at), w.listConfirmed())
}
