package auth

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These constants govern the keys that sign tokens. When a token is to be signed and the newest key
// is older than keyRotationInterval, a new key is created. A key is dropped after keyTTL, when all
// tokens that it signed have expired.
const (
	keySize             = 32
	keyIDSize           = 8 // in bytes, before hex encoding
	keyRotationInterval = 24 * time.Hour
	keyTTL              = refreshTokenTTL + keyRotationInterval
	maxKeys             = 64 // most keys that this version stores in the list
)

// After a failed rotation, a node keeps using the old key for rotationRetryDelay.
const (
	rotationTimeout    = 10 * time.Second
	rotationRetryDelay = time.Minute
)

// tokenKey is an HMAC key that signs and verifies tokens.
type tokenKey struct {
	ID   string    `json:"id"`
	Key  []byte    `json:"key"`
	Made time.Time `json:"made"` // by the clock of the node that proposed it
}

// keyring holds the signing keys in commit order. The last key is the newest, whatever the
// timestamps say, because clocks differ.
type keyring struct {
	keys     []tokenKey
	revision uint64 // 0 if the setting does not exist
	isBroken bool
}

// parseKeyring parses the stored key list. If that fails, the keyring is marked broken and has no
// keys. Only an explicit ReplaceKeys may overwrite a broken list.
func parseKeyring(record settings.Record) (keyring, error) {
	ring := keyring{revision: record.Revision}
	err := decodeStrictJSON(record.Value, &ring.keys)
	seen := map[string]bool{}
	for _, k := range ring.keys {
		if err == nil && (!isValidKeyID(k.ID) || seen[k.ID] || len(k.Key) != keySize) {
			err = errors.New("malformed key")
		}
		seen[k.ID] = true
	}
	if err == nil && len(ring.keys) == 0 {
		err = errors.New("there are no keys")
	}
	if err != nil {
		return keyring{revision: record.Revision, isBroken: true}, err
	}
	return ring, nil
}

func isValidKeyID(id string) bool {
	b, err := hex.DecodeString(id)
	return err == nil && len(b) == keyIDSize && id == hex.EncodeToString(b)
}

func (ring *keyring) findByID(id string) (tokenKey, bool) {
	for _, k := range ring.keys {
		if k.ID == id {
			return k, true
		}
	}
	return tokenKey{}, false
}

// newest returns the key to sign with, or false if there are no keys.
func (ring *keyring) newest() (tokenKey, bool) {
	if len(ring.keys) == 0 {
		return tokenKey{}, false
	}
	return ring.keys[len(ring.keys)-1], true
}

func generateTokenKey(now time.Time) tokenKey {
	k := tokenKey{Key: make([]byte, keySize), Made: now.UTC().Truncate(time.Second)}
	id := make([]byte, keyIDSize)
	rand.Read(k.Key)
	rand.Read(id)
	k.ID = hex.EncodeToString(id)
	return k
}

// rotatedKeys returns the keys plus a new one, without expired keys. The previous newest key is
// always kept, so that a node with a badly wrong clock cannot invalidate access tokens. It can still
// invalidate refresh tokens.
func (ring *keyring) rotatedKeys(now time.Time) []tokenKey {
	var out []tokenKey
	for i, k := range ring.keys {
		if i == len(ring.keys)-1 || (i > len(ring.keys)-maxKeys && now.Sub(k.Made) <= keyTTL) {
			out = append(out, k)
		}
	}
	return append(out, generateTokenKey(now))
}

// ensureSigningKey returns the key to sign with, and creates or rotates it if needed. Callers wait
// for another request's rotation only if there is no key yet. While the mesh cannot commit a new
// key, the old one stays in use.
func (a *Authority) ensureSigningKey(ctx context.Context) (tokenKey, error) {
	k, ok, err := a.newestKey()
	if err != nil || (ok && a.now().Sub(k.Made).Abs() <= keyRotationInterval) {
		return k, err
	}
	if ok {
		select {
		case a.rotationLock <- struct{}{}:
		default:
			return k, nil
		}
	} else {
		select {
		case a.rotationLock <- struct{}{}:
		case <-ctx.Done():
			return tokenKey{}, ctx.Err()
		}
	}
	defer func() { <-a.rotationLock }()
	return a.rotateSigningKeyIfDue(ctx)
}

// createFirstSigningKey creates a key if clients must log in and there is none. A zone that is cut off cannot
// create one on demand, and could then issue neither tokens nor sessions.
func (a *Authority) createFirstSigningKey(ctx context.Context, s *snapshot) {
	if s.keys.revision != 0 || a.hasNoAccounts(s) || a.meshID() == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rotationTimeout)
	defer cancel()
	if err := a.proposeKey(ctx, s.keys, a.now()); err != nil {
		a.log.Debug("cannot create the first token key; trying again later", "error", err)
	}
}

func (a *Authority) newestKey() (tokenKey, bool, error) {
	ring, err := a.currentKeyring()
	k, ok := ring.newest()
	return k, ok, err
}

// currentKeyring returns the keys in this node's settings. On error the keyring is empty.
func (a *Authority) currentKeyring() (keyring, error) {
	s, err := a.currentSnapshot()
	if err != nil {
		return keyring{}, err
	}
	if s.keys.isBroken {
		return keyring{}, oci.ErrUnavailable.Because("this node cannot read the token keys")
	}
	return s.keys, nil
}

// rotateSigningKeyIfDue proposes a new key if there is none, or if the newest key is older than
// keyRotationInterval and no rotation has failed recently. It returns the newest key afterwards. The caller
// must hold rotationLock.
func (a *Authority) rotateSigningKeyIfDue(ctx context.Context) (tokenKey, error) {
	ring, err := a.currentKeyring()
	old, ok := ring.newest()
	now := a.now()
	if err != nil || (ok && (a.keyAge(old, now) <= keyRotationInterval || now.Before(a.nextRotationAttempt))) {
		return old, err // another request has just rotated the key, or the last attempt failed recently
	}
	// A client that disconnects must not cancel the rotation.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rotationTimeout)
	defer cancel()
	err = a.proposeKey(ctx, ring, now)
	k, found, readErr := a.newestKey()
	switch {
	case readErr != nil:
		return tokenKey{}, readErr
	case err == nil && found, found && k.ID != old.ID:
		return k, nil
	case ok:
		a.nextRotationAttempt = now.Add(rotationRetryDelay)
		a.log.Warn("the mesh could not agree on a new token key; the old one stays in use", "error", err)
		return old, nil
	}
	return tokenKey{}, oci.ErrUnavailable.Wrap(fmt.Errorf("agree on a token key: %w", err))
}

// keyAge returns the age of the newest key k. A key that a wrong clock dated in the future ages from
// when this node first saw it, because it would otherwise never be rotated. The caller must hold
// rotationLock.
func (a *Authority) keyAge(k tokenKey, now time.Time) time.Duration {
	if !k.Made.After(now) {
		return now.Sub(k.Made)
	}
	if a.futureKey.ID != k.ID {
		a.futureKey = tokenKey{ID: k.ID, Made: now}
	}
	return now.Sub(a.futureKey.Made)
}

// proposeKey commits ring with a new key. If another node changed the list first, proposeKey syncs
// instead, so that this node uses that node's key.
func (a *Authority) proposeKey(ctx context.Context, ring keyring, now time.Time) error {
	err := a.writeKeys(ctx, "flotilla", ring.rotatedKeys(now), ring.revision)
	if errors.Is(err, oci.ErrConflict) {
		return a.settings.Sync(ctx)
	}
	return err
}

func (a *Authority) writeKeys(ctx context.Context, actor string, keys []tokenKey, revision uint64) error {
	b, err := json.Marshal(keys)
	if err != nil {
		return fmt.Errorf("encode keys: %w", err)
	}
	_, err = a.settings.Change(ctx, actor, settings.Change{Key: signingKeysKey, Value: b, If: &revision})
	return err
}

// ReplaceKeys replaces all signing keys with a new one, which revokes every token and session. Use
// it if the keys may have leaked. It also clears the list of logged-out sessions, which is then
// obsolete.
func (a *Authority) ReplaceKeys(ctx context.Context, actor string) (everywhere bool, err error) {
	b, err := json.Marshal([]tokenKey{generateTokenKey(a.now())})
	if err != nil {
		return false, fmt.Errorf("encode keys: %w", err)
	}
	return a.settings.Change(ctx, actor, settings.Change{Key: signingKeysKey, Value: b}, settings.Change{Key: revocationsKey})
}
