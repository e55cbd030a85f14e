package bundle

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

const (
	signingKeyPrefix = "bundle-key/"
	signingKeyID     = "current"
	sealPurpose      = "bundle signing key"
	maxTrustedKeys   = 256
	maxKeyPatterns   = 256
)

// signingKey is the stored form of the mesh's key. It is in backups, where only the mesh's secret
// can decrypt it.
type signingKey struct {
	Public     string `json:"public"`
	SealedSeed []byte `json:"sealedSeed"`
}

// trustedKey is a key whose bundles may change the repositories that match Allow.
type trustedKey struct {
	Public string   `json:"public"`
	Allow  []string `json:"allow"`
}

func (s *Service) signingKeys() settings.Table[signingKey] {
	return settings.Table[signingKey]{Prefix: signingKeyPrefix, Noun: "signing keys", Max: 1, Log: s.cfg.Log}
}

func (s *Service) trustedKeys() settings.Table[trustedKey] {
	return settings.Table[trustedKey]{Prefix: "bundle-trust/", Noun: "trusted keys", Max: maxTrustedKeys, Log: s.cfg.Log}
}

func newPrivateKey() ed25519.PrivateKey {
	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed) // never fails
	return ed25519.NewKeyFromSeed(seed)
}

// loadOrCreateSigningKey returns the stored key. It creates one if there is none, or if replaces is set.
func (s *Service) loadOrCreateSigningKey(ctx context.Context, actor string, replaces bool) (stored signingKey, err error) {
	_, err = settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		rows, err := s.signingKeys().Rows(p)
		if err != nil {
			return err
		}
		if len(rows) > 0 && !replaces {
			stored = rows[0].Value
			return nil
		}
		if len(rows) > 0 {
			if err := s.stageRetirement(p, rows[0].Value.Public); err != nil {
				return err
			}
		}
		key := newPrivateKey()
		stored.Public = format.PublicKeyOf(key).String()
		if stored.SealedSeed, err = s.cfg.Sealer.Seal(sealPurpose, string(key.Seed())); err != nil {
			return err
		}
		return s.signingKeys().Put(p, signingKeyID, stored)
	})
	return stored, err
}

// retiredKeys has one row with the IDs of the keys that this mesh has replaced, oldest first.
func (s *Service) retiredKeys() settings.Table[[]string] {
	return settings.Table[[]string]{Prefix: "bundle-retired/", Noun: "lists of replaced keys", Max: 1, Log: s.cfg.Log}
}

func (s *Service) stageRetirement(p *settings.Plan, key string) error {
	public, parseErr := format.ParsePublicKey(key)
	_, retired, err := s.ListOwnKeys(p)
	if err != nil || parseErr != nil { // no site trusts a key that cannot be parsed
		return err
	}
	return s.retiredKeys().Put(p, "ids", append(retired[max(0, len(retired)+1-sitelist.MaxKeys):], public.ID()))
}

// ListOwnKeys returns the public keys with which this mesh signs, and the IDs of those that it has replaced.
func (s *Service) ListOwnKeys(from settings.Reader) (current, retired []string, err error) {
	keys, err := s.signingKeys().Rows(from)
	if err != nil || len(keys) == 0 {
		return nil, nil, err
	}
	lists, err := s.retiredKeys().Rows(from)
	if len(lists) > 0 {
		retired = lists[0].Value
	}
	return []string{keys[0].Value.Public}, retired, err
}

func (s *Service) unsealKey(stored signingKey) (ed25519.PrivateKey, error) {
	seed, _, err := s.cfg.Sealer.Unseal(sealPurpose, stored.SealedSeed)
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, oci.ErrDenied.Because("the signing key was encrypted with another secret of the mesh: add that secret to the secret file, or make a new key with flotilla bundle key --replace").Wrap(err)
	}
	return ed25519.NewKeyFromSeed([]byte(seed)), nil
}

// KeyProblem returns a warning if this node cannot decrypt the signing key, and otherwise "".
func (s *Service) KeyProblem() string {
	rows, err := s.signingKeys().Rows(s.cfg.Settings)
	if err != nil || len(rows) == 0 {
		return ""
	}
	if _, err := s.unsealKey(rows[0].Value); err == nil {
		return ""
	}
	return "the key that signs bundles was encrypted with another secret, so no bundle can be exported: add the old mesh's secret as the second line of one node's secret file and restart that node, or run flotilla bundle key --replace"
}

// SigningKey returns the public key of the mesh, and creates the pair on first use. With replaces it
// discards the current pair.
func (s *Service) SigningKey(ctx context.Context, actor string, replaces bool) (admin.BundleKey, error) {
	stored, err := s.loadOrCreateSigningKey(ctx, actor, replaces)
	if err != nil {
		return admin.BundleKey{}, err
	}
	key, err := s.unsealKey(stored) // nobody should carry a key to sites that cannot sign
	if err != nil {
		return admin.BundleKey{}, err
	}
	public := format.PublicKeyOf(key)
	return admin.BundleKey{Key: public.String(), ID: public.ID()}, nil
}

// PublicKeys returns the keys that a site of this mesh should trust. It creates the signing key if
// there is none, so that a site that enrols today can import a bundle later.
func (s *Service) PublicKeys(ctx context.Context) ([]string, error) {
	if rows, err := s.signingKeys().Rows(s.cfg.Settings); err == nil && len(rows) > 0 { // spares each enrolment a Sync
		return []string{rows[0].Value.Public}, nil
	}
	stored, err := s.loadOrCreateSigningKey(ctx, "", false)
	if err != nil {
		return nil, err
	}
	return []string{stored.Public}, nil
}

// SecretKinds declares the signing key.
func SecretKinds() []sealed.Kind {
	return []sealed.Kind{{
		Name: sealed.SigningKeyKind, What: "the key that signs bundles", Where: sealed.Encrypted,
		Replace: "run `flotilla bundle key --replace --yes`",
		Purpose: sealPurpose, List: sealed.InRow(signingKeyPrefix, "sealedSeed", sealPurpose),
	}}
}

// Trust accepts bundles that key has signed, for the repositories that match patterns. It replaces the
// patterns of a key that is trusted already.
func (s *Service) Trust(ctx context.Context, actor, key string, patterns []string) error {
	public, err := format.ParsePublicKey(key)
	if err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}
	if len(patterns) == 0 || len(patterns) > maxKeyPatterns {
		return oci.ErrUnsupported.Because("a trusted key needs 1 to %d patterns of repositories", maxKeyPatterns)
	}
	if _, err := compilePatterns(patterns); err != nil {
		return err
	}
	_, err = settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		if known, err := s.loadCentreKeys(p); err != nil {
			return err
		} else if slices.Contains(known.Retired, public.ID()) {
			return oci.ErrDenied.Because("the centre has replaced the key %s: export the bundle again", public.ID())
		}
		return s.trustedKeys().Put(p, public.ID(), trustedKey{Public: key, Allow: patterns})
	})
	return err
}

// Distrust removes a trusted key, which is given whole or by its ID. Imported images stay.
func (s *Service) Distrust(ctx context.Context, actor, key string) error {
	_, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		rows, err := s.trustedKeys().Rows(p)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if row.ID == key || row.Value.Public == key {
				return s.trustedKeys().Delete(p, row.ID)
			}
		}
		return oci.ErrNotFound.Because("the key %.80q is not trusted; flotilla bundle trust lists the keys", key)
	})
	return err
}

// TrustedKeys lists the trusted keys, after this node has caught up with the leader.
func (s *Service) TrustedKeys(ctx context.Context) (admin.TrustedKeys, error) {
	list := admin.TrustedKeys{Keys: []admin.BundleKey{}}
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return list, err
	}
	rows, err := s.trustedKeys().Rows(s.cfg.Settings)
	for _, row := range rows {
		list.Keys = append(list.Keys, admin.BundleKey{Key: row.Value.Public, ID: row.ID, Allow: row.Value.Allow})
	}
	return list, err
}

// findAllowedPatterns returns the patterns for which key is trusted, or ErrDenied.
func (s *Service) findAllowedPatterns(ctx context.Context, key format.PublicKey) ([]string, error) {
	if err := s.cfg.Settings.Sync(ctx); err != nil {
		return nil, err
	}
	return s.readAllowedPatterns(key)
}

// readAllowedPatterns is findAllowedPatterns for a node that has just caught up with the leader.
func (s *Service) readAllowedPatterns(key format.PublicKey) ([]string, error) {
	rows, err := s.trustedKeys().Rows(s.cfg.Settings)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		if row.Value.Public == key.String() {
			return row.Value.Allow, nil
		}
	}
	return nil, oci.ErrDenied.Because("the bundle is signed with the key %s, which this mesh does not trust: run flotilla bundle key at the centre, and flotilla bundle trust here", key.ID())
}

// compilePatterns returns a function that reports whether one of the patterns matches a repository.
func compilePatterns(texts []string) (func(repo string) bool, error) {
	selector, err := oci.NewSelector(texts, nil)
	if err != nil {
		return nil, oci.ErrUnsupported.Because("%v", err)
	}
	return func(repo string) bool { return selector.SelectsRepository(oci.Components(repo)) }, nil
}
