package autoapply

import (
	"crypto/hmac"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"slices"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

const (
	maxVersions = 1000 // the history forgets older ones
	historyID   = "history"
	keyPurpose  = "versions of the applied file"
)

func historyTable() settings.Table[history] {
	return settings.Table[history]{Prefix: "apply/", Noun: "histories of applied files", Max: 1}
}

// setAsideTable keeps a history that a node could not decrypt, in case its secret returns.
func setAsideTable() settings.Table[history] {
	return settings.Table[history]{Prefix: "apply-unreadable/", Noun: "earlier histories of applied files", Max: 1}
}

// SecretKinds declares the key of the history.
func SecretKinds() []sealed.Kind {
	return []sealed.Kind{{
		Name: "apply-history", What: "the key of the hashes of the files of `--apply`", Where: sealed.Encrypted,
		Purpose: keyPurpose, List: sealed.InRow(historyTable().Prefix, "sealedKey", keyPurpose),
	}}
}

// history is the mesh's record of the files that were applied.
type history struct {
	// SealedKey is the key of the versions' hashes, encrypted with the mesh's secret. Without a key,
	// a backup would let anybody test guesses of the passwords in a file.
	SealedKey []byte `json:"sealedKey"`
	// Versions are the hashes of the applied documents, the current one last.
	Versions []string `json:"versions"`
	// Sequence increases whenever another version becomes the current one.
	Sequence uint64 `json:"sequence"`
	// IsPartial says that the current version was applied without deferredField.
	IsPartial bool `json:"partial,omitempty"`

	revision uint64 // of the stored row; 0 if there is none
	key      string
	// unreadable is the stored history if this node cannot decrypt it. stageHistory sets it aside.
	unreadable *history
}

// loadHistory returns the stored history. If that was encrypted with another secret, as after a restore from another
// mesh, it returns the one that was set aside. If that cannot be read either, it returns an empty one with a new key.
func (a *Applier) loadHistory(from settings.Reader) (h history, err error) {
	rows, err := historyTable().Rows(from)
	if err != nil {
		return h, err
	}
	if len(rows) > 0 {
		stored := rows[0].Value
		stored.revision = rows[0].Revision
		if stored.key, _, err = a.cfg.Unseal(keyPurpose, stored.SealedKey); err == nil {
			return stored, nil
		}
		h.revision = stored.revision
		h.unreadable = &stored
		if rows, err = setAsideTable().Rows(from); err != nil {
			return h, err
		}
	}
	if len(rows) > 0 {
		earlier := rows[0].Value
		if earlier.key, _, err = a.cfg.Unseal(keyPurpose, earlier.SealedKey); err == nil {
			// The mesh has been configured since, so the file is due again if it is the version that was current.
			earlier.Versions = earlier.Versions[:max(0, len(earlier.Versions)-1)]
			earlier.revision = h.revision
			earlier.unreadable = h.unreadable
			return earlier, nil
		}
	}
	h.key = rand.Text()
	h.SealedKey, err = a.cfg.Seal(keyPurpose, h.key)
	return h, err
}

// versionOf returns the hash that identifies a document with its secrets.
func (h history) versionOf(document []byte) string {
	mac := hmac.New(sha256.New, []byte(h.key))
	mac.Write(document)
	return hex.EncodeToString(mac.Sum(nil)[:8])
}

func (h history) isCurrent(version string) bool {
	return len(h.Versions) > 0 && h.Versions[len(h.Versions)-1] == version
}

// withCurrent returns the history after version has been applied.
func (h history) withCurrent(version string, isPartial bool) history {
	h.IsPartial = isPartial
	if !h.isCurrent(version) {
		others := slices.DeleteFunc(slices.Clone(h.Versions), func(v string) bool { return v == version })
		h.Versions = append(others[max(0, len(others)+1-maxVersions):], version)
		h.Sequence++
	}
	return h
}

// shouldApply decides about the version in a node's file. last is the node's previous version.
//
// A version that the mesh had before is either a rollback, or a file that is late. It is a rollback
// only if the node's file had followed the mesh up to its latest change.
func (h history) shouldApply(version string, last seenVersion) bool {
	switch {
	case h.isCurrent(version):
		return h.IsPartial
	case slices.Contains(h.Versions, version):
		return h.isCurrent(last.Version) && last.Sequence == h.Sequence
	}
	// An unchanged file is unknown if the history was replaced by a restore, or has forgotten it.
	return version != last.Version || len(h.Versions) < maxVersions
}

// seenVersion is the last valid version of a node's own file. The node stores it, because the file
// may change while the node is down.
type seenVersion struct {
	Version string `json:"version"`
	// Sequence is that of the history when the file became this version, or 0 if the mesh had another.
	Sequence uint64 `json:"sequence"`
	// Superseded identifies the file while the mesh has a later version. It outlives the mesh's history.
	Superseded fingerprint `json:"superseded,omitzero"`
}

// fingerprintIterations slows down guesses of the passwords in a document by an attacker who can read the
// data directory but not the file.
const fingerprintIterations = 25_000

// fingerprint identifies a document without the key of a history. The zero value matches none.
type fingerprint struct {
	Salt string `json:"salt"`
	Hash string `json:"hash"`
}

func newFingerprint(document []byte, salt string) fingerprint {
	hash, err := pbkdf2.Key(sha256.New, string(document), []byte(salt), fingerprintIterations, sha256.Size)
	if err != nil { // only FIPS mode refuses parameters
		return fingerprint{}
	}
	return fingerprint{salt, hex.EncodeToString(hash)}
}

func (f fingerprint) matches(document []byte) bool {
	return f != fingerprint{} && f == newFingerprint(document, f.Salt)
}

// loadSeenVersion returns the zero value for a missing or damaged file. The node then applies only
// versions that are new to the mesh.
func loadSeenVersion(path string) (v seenVersion) {
	if b, err := os.ReadFile(path); err == nil && json.Unmarshal(b, &v) != nil {
		return seenVersion{}
	}
	return v
}

func (v seenVersion) save(path string) error {
	b, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode the version: %w", err)
	}
	return durable.WriteFile(path, b)
}
