package state

import (
	"encoding/binary"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// These limits affect the result of applying an entry, so changing them requires a new feature level.
const (
	// MaxPullsAtOnce is the most pulls in one entry.
	MaxPullsAtOnce = 1000
	// maxIndexesPerPull limits the indexes that count as pulled with one of their platforms.
	maxIndexesPerPull = 100
)

// useRecord is the stored record of the use of a manifest. Both fields are log times, or 0.
type useRecord struct {
	pulled int64
	copied int64 // when it was restored, put back or migrated; its pulls before that are not known
}

func (u useRecord) encode() []byte {
	return binary.AppendUvarint(encodeTime(u.pulled), uint64(u.copied))
}

func decodeUse(b []byte) (useRecord, error) {
	f := recordReader{b: b}
	u := useRecord{pulled: f.readInt(), copied: f.readInt()}
	return u, f.err()
}

func getUse(r pebble.Reader, repo string, d rawDigest) (u useRecord, err error) {
	_, err = get(r, useKey(repo, d), func(v []byte) (err error) {
		u, err = decodeUse(v)
		return err
	})
	return u, err
}

// applyPulls records pulls. It skips manifests that have been deleted since.
func (t *tx) applyPulls(op *wire.Pulls) (decision, error) {
	if len(op.Pulls) > MaxPullsAtOnce {
		return decision{verdict: badRequest}, nil
	}
	for _, p := range op.Pulls {
		d, ok := parseDigest(p.Digest)
		if !ok || !isValidName(p.Repo, maxRepoLen) {
			continue
		}
		if err := t.recordPull(p.Repo, d, min(p.At, t.progress.now)); err != nil {
			return decision{}, err
		}
	}
	if op.Incomplete {
		return decision{}, t.restartPulls()
	}
	return decision{}, nil
}

// recordPull records a pull of d, and of the indexes that list it: a client that has resolved a tag once may
// go on to ask only for its platform.
func (t *tx) recordPull(repo string, d rawDigest, at int64) error {
	if exists, err := get(t.batch, repoKey(repo, kindManifest, string(d)), nil); !exists || err != nil {
		return err
	}
	pulled := []rawDigest{d}
	isListed := map[rawDigest]bool{d: true}
	for i := 0; i < len(pulled); i++ {
		if err := scanPrefix(t.batch, referenceKey(pulled[i], repo, ""), func(key, _ []byte) (bool, error) {
			if index := rawDigest(key); !isListed[index] && len(pulled) <= maxIndexesPerPull {
				pulled = append(pulled, index)
				isListed[index] = true
			}
			return len(pulled) <= maxIndexesPerPull, nil
		}); err != nil {
			return err
		}
		if err := t.advanceUse(repo, pulled[i], useRecord{pulled: at}); err != nil {
			return err
		}
	}
	return nil
}

// recordCopy records that the current entry has restored, put back or migrated the manifest d.
func (t *tx) recordCopy(repo string, d rawDigest) error {
	return t.advanceUse(repo, d, useRecord{copied: t.progress.now})
}

// advanceUse moves the times of a manifest forward to those of u.
func (t *tx) advanceUse(repo string, d rawDigest, u useRecord) error {
	old, err := getUse(t.batch, repo, d)
	u = (useRecord{max(old.pulled, u.pulled), max(old.copied, u.copied)})
	if u == old || err != nil {
		return err
	}
	return t.batch.Set(useKey(repo, d), u.encode(), nil)
}

// restartPulls records that the pulls up to now are not known.
func (t *tx) restartPulls() error {
	return t.batch.Set([]byte{keyPullsStart}, encodeTime(t.progress.now), nil)
}
