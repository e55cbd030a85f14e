package sealed

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	theftID     = "latest"
	keyPurpose  = "fingerprints of stolen values"
	maxAccepted = 500
	// fingerprintSize lets the passwords of the most accounts that a mesh can have fit into one setting.
	fingerprintSize = 6
)

// theftRecord says what the mesh had when a theft was declared. It stays after everything is replaced, so that a
// stolen value is recognized if it returns, as from an old configuration file.
type theftRecord struct {
	admin.Theft
	// Hashes are the concatenated fingerprints of keys, of salted hashes of passwords, and of later texts of an ID.
	Hashes []byte `json:"hashes"`
	// Texts has the fingerprint of each decrypted value, by its ID. These are keyed, or a backup would let anybody
	// test guesses of passwords.
	Texts     map[string][]byte `json:"texts"`
	SealedKey []byte            `json:"sealedKey"`
	// Unseen has the IDs of values that could not be read, and of the TLS keys of members that did not answer.
	Unseen []string `json:"unseen,omitempty"`
	// IsExposed is set while a member accepts a stolen secret, with which the thief can read every new value.
	IsExposed bool `json:"exposed,omitempty"`
	// CertificateExpires is the latest expiry of the members' certificates, or zero if none had one.
	CertificateExpires time.Time `json:"certificateExpires,omitzero"`
}

func theftTable() settings.Table[theftRecord] {
	return settings.Table[theftRecord]{Prefix: "theft/", Noun: "records of a theft", Max: 1}
}

// loadTheft returns the record, or nil if no theft was declared. Unlike Table.Rows, it does not take a record that
// it cannot decode for none.
func loadTheft(from settings.Reader) (record *theftRecord, err error) {
	records, err := from.List(theftTable().Prefix)
	if err != nil || len(records) == 0 {
		return nil, err
	}
	if err := json.Unmarshal(records[0].Value, &record); err != nil {
		return nil, fmt.Errorf("read the record of the theft: %w", err)
	}
	return record, nil
}

func fingerprint(key string, value []byte) []byte {
	mac := hmac.New(sha256.New, []byte(key))
	mac.Write(value)
	return mac.Sum(nil)[:fingerprintSize]
}

func (r *theftRecord) addHash(value []byte) { r.Hashes = append(r.Hashes, fingerprint("", value)...) }

// isOpen reports whether a theft was declared, and members and sites have yet to confirm.
func (r *theftRecord) isOpen() bool { return r != nil && r.Closed.IsZero() }

func (r *theftRecord) accepts(item admin.OpenSecret) bool {
	return r != nil && isAcceptable(item) && (slices.Contains(r.Accepted, item.ID) || slices.Contains(r.Accepted, item.Kind))
}

// isAcceptable excludes the mesh's secret, which can always be changed, and which opens everything else.
func isAcceptable(item admin.OpenSecret) bool {
	return concernsTheft(item) && item.Kind != meshSecretKind
}

func concernsTheft(item admin.OpenSecret) bool {
	return item.State == admin.SecretStolen || item.State == admin.SecretUnknown
}

// stolenSet compares current values with a theftRecord. The zero value knows of no theft.
type stolenSet struct {
	record       *theftRecord
	key          string // "" if this node cannot decrypt it
	fingerprints map[string]bool
}

func (s *Service) loadStolen(from settings.Reader) (stolenSet, error) {
	record, err := loadTheft(from)
	if record == nil || err != nil {
		return stolenSet{}, err
	}
	set := stolenSet{record: record, fingerprints: map[string]bool{}}
	set.key, _, _ = s.cfg.Sealer.Unseal(keyPurpose, record.SealedKey)
	for hash := range slices.Chunk(record.Hashes, fingerprintSize) {
		set.fingerprints[string(hash)] = true
	}
	for _, hash := range record.Texts {
		set.fingerprints[string(hash)] = true
	}
	return set, nil
}

func (set stolenSet) hasHash(value []byte) bool {
	return set.fingerprints[string(fingerprint("", value))]
}

func (set stolenSet) isAcceptedBy(m Member) bool {
	return slices.ContainsFunc(m.SecretIDs, func(id string) bool { return set.hasHash([]byte(id)) })
}

func (set stolenSet) hasText(text string) bool {
	return set.key != "" && set.fingerprints[string(fingerprint(set.key, []byte(text)))]
}

// explainUncompared says why the value id may be a stolen one although it has no known fingerprint, or returns "".
func (set stolenSet) explainUncompared(id string) string {
	switch {
	case set.record == nil:
	case slices.Contains(set.record.Unseen, id):
		return "it could not be read when the theft was declared"
	case set.key == "" && set.record.Texts[id] != nil:
		return "the record of the theft was encrypted with a secret that this node does not have"
	}
	return ""
}

// DeclareTheft records all that the mesh has now as stolen. It replaces an earlier declaration, and what was accepted.
func (s *Service) DeclareTheft(ctx context.Context, actor string) (admin.SecretChange, error) {
	members := s.cfg.AskMembers(ctx)
	result, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		record := theftRecord{Theft: admin.Theft{Declared: s.cfg.Now().UTC().Truncate(time.Second), By: actor}, Texts: map[string][]byte{}, IsExposed: true}
		record.addMembers(members)
		for _, m := range members {
			if len(m.SecretIDs) > 1 {
				p.Warnf("a member accepts two secrets, and both count as stolen: finish that change, and then change the secret again")
			}
		}
		key := rand.Text()
		unreadable, err := s.addValues(p, stolenSet{record: &record, key: key})
		if err != nil {
			return err
		}
		record.Unseen = append(record.Unseen, unreadable...)
		if record.SealedKey, err = s.cfg.Sealer.Seal(keyPurpose, key); err != nil {
			return err
		}
		return theftTable().Put(p, theftID, record)
	})
	return admin.SecretChange(result), err
}

// addMembers records the files of the remaining members, since the stolen one may have had the same.
func (r *theftRecord) addMembers(members []Member) {
	for _, m := range members {
		for _, id := range m.SecretIDs {
			r.addHash([]byte(id))
		}
		if m.isSilent() {
			r.Unseen = append(r.Unseen, joinID(tlsKeyKind, m.Name))
		} else if m.TLSKeyID != "" {
			r.addHash([]byte(m.TLSKeyID))
		}
		if m.CertificateExpires.After(r.CertificateExpires) {
			r.CertificateExpires = m.CertificateExpires
		}
	}
}

// addValues adds the fingerprints of the current values that known lacks. A value that cannot be decrypted gets none.
func (s *Service) addValues(from settings.Reader, known stolenSet) (unreadable []string, _ error) {
	r := known.record
	for _, k := range s.cfg.Sealer.kinds {
		if k.List == nil || k.Replace == "" {
			continue
		}
		secrets, err := k.List(from)
		if err != nil {
			return nil, err
		}
		for _, secret := range secrets {
			if secret.Purpose == "" {
				if !known.hasHash(secret.Value) {
					r.addHash(secret.Value)
				}
				continue
			}
			id := joinID(k.Name, secret.Owner)
			switch text, _, err := s.cfg.Sealer.Unseal(secret.Purpose, secret.Value); {
			case err != nil:
				unreadable = append(unreadable, id)
			case known.key == "", known.hasText(text):
			case r.Texts[id] == nil:
				r.Texts[id] = fingerprint(known.key, []byte(text))
			default: // the value at the declaration stays stolen too
				r.Hashes = append(r.Hashes, fingerprint(known.key, []byte(text))...)
			}
		}
	}
	return unreadable, nil
}

// UpdateExposure records whether a member accepts a stolen secret. When the last one has stopped, all values of that
// moment count as stolen, so none that was replaced too early passes for safe. A node calls it after each start, which
// is when its secrets can have changed.
func (s *Service) UpdateExposure(ctx context.Context) error {
	if !s.IsTheftOpen() {
		return nil
	}
	_, err := settings.Update(ctx, s.cfg.Settings, "", func(p *settings.Plan) error {
		stolen, err := s.loadStolen(p)
		if err != nil || !stolen.record.isOpen() {
			return err
		}
		isExposed := slices.ContainsFunc(s.cfg.AskMembers(ctx), stolen.isAcceptedBy)
		if isExposed == stolen.record.IsExposed {
			return nil
		}
		stolen.record.IsExposed = isExposed
		if !isExposed {
			if _, err := s.addValues(p, stolen); err != nil {
				return err
			}
		}
		return theftTable().Put(p, theftID, *stolen.record)
	})
	return err
}

// IsTheftOpen reports whether this node's replica has a theft that is not closed.
func (s *Service) IsTheftOpen() bool {
	found, _ := s.loadValues() // the status reports the error
	return found.stolen.record.isOpen()
}

// Accept ends the warning about open items of the theft, each named by its ID or its kind.
func (s *Service) Accept(ctx context.Context, actor string, ids []string) (admin.SecretChange, error) {
	if len(ids) == 0 || len(ids) > maxAccepted {
		return admin.SecretChange{}, oci.ErrUnsupported.Because("name 1 to %d IDs or kinds to accept", maxAccepted)
	}
	status, err := s.Status(ctx)
	if err != nil {
		return admin.SecretChange{}, err
	}
	if status.Theft == nil {
		return admin.SecretChange{}, oci.ErrNotFound.Because("no theft was declared, so there is nothing to accept")
	}
	for _, id := range ids {
		isNamed := func(item admin.OpenSecret) bool { return isAcceptable(item) && (item.ID == id || item.Kind == id) }
		if !slices.ContainsFunc(status.Open, isNamed) && !slices.Contains(status.Theft.Accepted, id) {
			return admin.SecretChange{}, oci.ErrNotFound.Because("%.80q cannot be accepted: name what flotilla secret status calls stolen or unknown, except the mesh's secret", id)
		}
	}
	return s.editTheft(ctx, actor, status.Theft.Declared, func(t *admin.Theft) error {
		t.Accepted = slices.Compact(slices.Sorted(slices.Values(slices.Concat(t.Accepted, ids))))
		if len(t.Accepted) > maxAccepted {
			return oci.ErrDenied.Because("at most %d IDs can be accepted; name a whole kind instead", maxAccepted)
		}
		return nil
	})
}

// editTheft changes the record, unless another theft has been declared since the caller has looked.
func (s *Service) editTheft(ctx context.Context, actor string, declared time.Time, edit func(*admin.Theft) error) (admin.SecretChange, error) {
	result, err := settings.Update(ctx, s.cfg.Settings, actor, func(p *settings.Plan) error {
		record, err := loadTheft(p)
		if err != nil {
			return err
		}
		if record == nil || !record.Declared.Equal(declared) {
			return oci.ErrConflict.Because("another theft was declared meanwhile; see flotilla secret status")
		}
		if err := edit(&record.Theft); err != nil {
			return err
		}
		return theftTable().Put(p, theftID, *record)
	})
	return admin.SecretChange(result), err
}

// CloseTheftIfDone records that nothing is open. A member that is down later, or a new site, then does not bring the
// warning back. It asks the sites only once nothing is open among known, the members that need no request.
func (s *Service) CloseTheftIfDone(ctx context.Context, known []Member) error {
	if err := s.UpdateExposure(ctx); err != nil {
		return err
	}
	local, err := s.assessLocally(known)
	if err != nil || local.Theft == nil || !local.Theft.Closed.IsZero() || slices.ContainsFunc(local.Open, concernsTheft) {
		return err
	}
	status, err := s.Status(ctx)
	if err != nil || status.Theft == nil || slices.ContainsFunc(status.Open, concernsTheft) {
		return err
	}
	_, err = s.editTheft(ctx, "", status.Theft.Declared, func(t *admin.Theft) error {
		t.Closed = s.cfg.Now().UTC().Truncate(time.Second)
		return nil
	})
	return err
}
