package auth

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// An account can have further secrets beside its password. Each secret has a generation of its own,
// which the tokens made from it carry, so ending one secret ends only those tokens.

// These constants limit the old secrets of a robot. There can be two, so that a rotation whose
// response was lost can be repeated without ending the secret that clients use.
const (
	maxOldSecrets = 2
	maxKeepOld    = 90 * 24 * time.Hour
)

// digestHashPrefix starts the hash of a secret that is too random to need bcrypt.
const digestHashPrefix = "sha256:"

// secretRecord is the stored form of a further secret.
type secretRecord struct {
	Label string `json:"label,omitempty"`
	// Hash is from hashRandomSecret, or it is the bcrypt hash of an old secret that a rotation has kept.
	Hash       string    `json:"hash"`
	Generation string    `json:"generation"`
	Made       time.Time `json:"made"`
	Expires    time.Time `json:"expires,omitzero"` // zero means with the account
}

// hashRandomSecret returns the secretRecord.Hash of a secret with at least 128 random bits.
func hashRandomSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return digestHashPrefix + hex.EncodeToString(sum[:])
}

// isOld reports whether a rotation has replaced the secret.
func (s secretRecord) isOld() bool { return !strings.HasPrefix(s.Hash, digestHashPrefix) }

func (s secretRecord) isValidAt(now time.Time) bool {
	return s.Expires.IsZero() || now.Before(s.Expires)
}

// highestSecretCost validates stored secrets, and returns the highest bcrypt cost among them.
func highestSecretCost(secrets []secretRecord) (highest int, err error) {
	for _, secret := range secrets {
		if secret.Generation == "" {
			return 0, errors.New("a secret has no generation")
		}
		if secret.isOld() {
			cost, err := parseBcryptCost(secret.Hash)
			if err != nil {
				return 0, err
			}
			highest = max(highest, cost)
		}
	}
	return highest, nil
}

// recordKeepingTokens returns a copy of the stored record. Storing it keeps tokens and sessions valid.
func (acc *account) recordKeepingTokens() accountRecord {
	rec := acc.record
	rec.Generation, rec.Secrets = acc.generation, slices.Clone(rec.Secrets)
	return rec
}

// recordWithTokensRevoked returns a copy of the stored record with new generations. Storing the copy revokes
// all of the account's tokens and sessions, but keeps its secrets valid.
func (acc *account) recordWithTokensRevoked() accountRecord {
	rec := acc.recordKeepingTokens()
	rec.Generation = ""
	for i := range rec.Secrets {
		rec.Secrets[i].Generation = rand.Text()
	}
	return rec
}

// nowForSecretExpiry returns the current time for checking whether acc's additional secrets have expired. A
// clock that is earlier than the last rotation is wrong and must not revive an old secret, so the time of the
// Raft log is then used if it is later.
func (a *Authority) nowForSecretExpiry(acc *account) time.Time {
	now := a.nowForAccountExpiry(acc)
	if a.logTime != nil && acc.isCreatedAfter(now) {
		if logged := a.logTime(); logged.After(now) {
			return logged
		}
	}
	return now
}

// isValidGeneration reports whether the secret from which a token or principal was made is still valid.
func (a *Authority) isValidGeneration(acc *account, generation string) bool {
	if generation == acc.generation {
		return true
	}
	i := slices.IndexFunc(acc.record.Secrets, func(s secretRecord) bool { return s.Generation == generation })
	return i >= 0 && acc.record.Secrets[i].isValidAt(a.nowForSecretExpiry(acc))
}

// matchRandomSecret looks for password among the account's secrets that were hashed with hashRandomSecret,
// and returns the generation of the match. acc may be nil.
func (acc *account) matchRandomSecret(password string) (generation string, ok bool) {
	if acc == nil || len(acc.record.Secrets) == 0 {
		return "", false
	}
	hash := []byte(hashRandomSecret(password))
	for _, secret := range acc.record.Secrets {
		if subtle.ConstantTimeCompare([]byte(secret.Hash), hash) == 1 {
			return secret.Generation, true
		}
	}
	return "", false
}

// listOldSecrets returns the old secrets that are valid at now.
func (rec accountRecord) listOldSecrets(now time.Time) (old []secretRecord) {
	for _, secret := range rec.Secrets {
		if secret.isOld() && secret.isValidAt(now) {
			old = append(old, secret)
		}
	}
	return old
}

// oldSecretExpiry returns when the last old secret expires, or the zero time if none is valid at now.
func (rec accountRecord) oldSecretExpiry(now time.Time) (last time.Time) {
	for _, secret := range rec.listOldSecrets(now) {
		if secret.Expires.After(last) {
			last = secret.Expires
		}
	}
	return last
}

// secretsAfterRotation returns the old secrets that a robot keeps after a rotation: the unexpired earlier
// secrets, plus the current secret, which stays valid for at most keepOld. If keepOld is 0 or the account has
// expired, the robot keeps none. A rotation never extends the life of a secret.
func secretsAfterRotation(name string, acc *account, keepOld time.Duration, now time.Time) ([]secretRecord, error) {
	if keepOld < 0 || keepOld > maxKeepOld {
		return nil, oci.ErrUnsupported.Because("an old secret can be kept for at most %s", settings.FormatDuration(maxKeepOld))
	}
	if keepOld == 0 || acc.checkUsable(now) != nil {
		return nil, nil
	}
	old := acc.record.listOldSecrets(now)
	if len(old) >= maxOldSecrets {
		return nil, oci.ErrConflict.Because("%s already has %d old secrets that are valid; revoke them first, or wait until they expire", name, len(old))
	}
	expires := now.Add(keepOld)
	if !acc.expiresAt.IsZero() && acc.expiresAt.Before(expires) {
		expires = acc.expiresAt
	}
	return append(old, secretRecord{Hash: string(acc.hash), Generation: acc.generation, Made: acc.createdAt, Expires: expires}), nil
}

// EndOldSecrets ends the secrets that rotations have kept, and the tokens made from them. The current
// secret and its tokens stay valid. It changes nothing if there is no old secret.
func (a *Authority) EndOldSecrets(ctx context.Context, actor, name string) (everywhere bool, err error) {
	return a.updateSettings(ctx, actor, func(s *snapshot) ([]settings.Change, error) {
		acc := s.accounts[name]
		if acc == nil || acc.isBroken {
			return nil, oci.ErrNotFound.Because("there is no account %.80q", name)
		}
		rec := acc.recordKeepingTokens()
		rec.Secrets = slices.DeleteFunc(rec.Secrets, secretRecord.isOld)
		if len(rec.Secrets) == len(acc.record.Secrets) {
			return nil, nil
		}
		return accountAndRosterChanges(s.rosterRevision, name, acc.revision, &rec)
	})
}
