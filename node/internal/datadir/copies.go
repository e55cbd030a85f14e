package datadir

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

const (
	// SecretFile is the default place of the mesh's secret.
	SecretFile = "mesh.secret"
	// ExpiryMarkFile holds an auth.ExpiryMark, which keeps expired accounts expired after a boot with a
	// clock in the past. It is written only when an account expires.
	ExpiryMarkFile = "expired.json"
	// BackupTimeFile holds the time of the last backup. A wrong one could silence the alert for old backups.
	BackupTimeFile = "last-backup"
	// SeedFile is metadata.Config.SeedFile.
	SeedFile = "site.seed"
)

// copiedFiles returns the files that have a second copy, each with its test for durable.ReadWithCopy.
func copiedFiles() map[string]func([]byte) bool {
	return map[string]func([]byte) bool{
		"node.json": isState, "node.key": isKey, SecretFile: mayBeEditedSecret,
		failoverFile: isJSON, recoveriesFile: isJSON, ExpiryMarkFile: isJSON, BackupTimeFile: isTime,
		FenceFile: isWholeLines, limitedFile: isEmpty, lostChangesFile: isLostChangesWarning,
	}
}

func isEmpty(b []byte) bool { return len(b) == 0 }

func isText(b []byte) bool { return len(b) > 0 && utf8.Valid(b) && !bytes.Contains(b, []byte{0}) }

func isWholeLines(b []byte) bool { return isText(b) && bytes.HasSuffix(b, []byte("\n")) }

func isJSON(b []byte) bool { return json.Valid(b) && utf8.Valid(b) }

func isTime(b []byte) bool {
	_, err := time.Parse(time.RFC3339, string(bytes.TrimSpace(b)))
	return err == nil
}

func isState(b []byte) bool {
	var s State
	return utf8.Valid(b) && json.Unmarshal(b, &s) == nil && trust.ValidID(s.ID)
}

func isKey(b []byte) bool {
	block, _ := pem.Decode(b)
	return block != nil && len(block.Bytes) == ed25519.SeedSize
}

// mayBeEditedSecret also accepts whole lines of text that are no secret. An operator's mistake must be reported, and
// not be replaced by the secret that was to be withdrawn.
func mayBeEditedSecret(b []byte) bool {
	_, err := trust.ParseSecrets(b)
	return err == nil || isWholeLines(b)
}

// readFile returns the content of one of copiedFiles. A missing file is not taken from its copy if the metadata is
// gone too, because an operator has then reset the node. Neither is FenceFile; see noteDeletedFence.
func (f *Dir) readFile(name string) (b []byte, isFromCopy bool, err error) {
	if _, err := os.Lstat(f.Path(name)); os.IsNotExist(err) && (name == FenceFile || metadata.IsMissing(f.Path(CatalogDir))) {
		return nil, false, err
	}
	return durable.ReadWithCopy(f.Path(name), copiedFiles()[name])
}

// CanRestoreSecret reports whether a start in dir would replace the secret file at path by its copy.
func CanRestoreSecret(dir, path string) bool {
	f := &Dir{Root: dir}
	_, isFromCopy, _ := f.readFile(SecretFile)
	return isFromCopy && filepath.Clean(path) == f.Path(SecretFile)
}

// SyncCopies replaces each damaged file by its copy, and each damaged or outdated copy by its file. A link to a file
// elsewhere gets no copy. Call it only during the start.
func (f *Dir) SyncCopies(log *slog.Logger) {
	f.noteDeletedFence(log)
	for name, isPlausible := range copiedFiles() {
		info, err := os.Lstat(f.Path(name))
		if (err == nil && !info.Mode().IsRegular()) || (name == SecretFile && f.IsSecretElsewhere) {
			_ = durable.RemoveCopy(f.Path(name)) // there usually is none
			continue
		}
		b, isFromCopy, err := f.readFile(name)
		if os.IsNotExist(err) {
			_ = durable.RemoveCopy(f.Path(name)) // the file was deleted on purpose
		}
		if err != nil || !isPlausible(b) { // the reader of the file reports that
			continue
		}
		switch err := durable.WriteWithCopy(f.Path(name), b); {
		case err != nil:
			log.Warn("cannot keep two copies of a file", "file", name, "error", err)
		case isFromCopy:
			log.Warn("restored a damaged or missing file from its copy; check this disk", "file", name)
			f.restored = append(f.restored, name)
		}
	}
}

// RestoredWarnings names the files that this start has restored from their copies, and a deleted fence.
func (f *Dir) RestoredWarnings() (lines []string) {
	for _, name := range slices.Sorted(slices.Values(f.restored)) {
		lines = append(lines, "at its start, this node restored "+name+" from its copy, because the file was damaged or missing")
	}
	if f.deletedFence != "" {
		lines = append(lines, "this node runs although the mesh was recovered without it, as epoch "+f.deletedFence+
			", because the file "+FenceFile+" is gone: stop it, unless you are undoing that recovery")
	}
	return lines
}
