package upstreams

import (
	"context"
	"crypto/subtle"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// sealContext binds an encrypted password to its upstream, so that it cannot be copied to another.
func sealContext(folder string) string { return "upstream " + folder }

// Password returns the decrypted password of an upstream, or "" if it has none. The error is
// ErrUnavailable if the password was encrypted with a secret that this node does not have.
func (s *Store) Password(u *Upstream) (string, error) {
	if len(u.Sealed) == 0 {
		return "", nil
	}
	password, _, err := s.cfg.Unseal(sealContext(u.Folder), u.Sealed)
	if err != nil {
		return "", oci.ErrUnavailable.Because("%s", describeUnreadable(u)).Wrap(err)
	}
	return password, nil
}

func describeUnreadable(u *Upstream) string {
	return fmt.Sprintf("the password for %s cannot be read: enter it again with %s --password-stdin", u.Host, u.setCommand())
}

// omitUnchangedSecrets clears the password and the client key of spec if they equal those stored in old,
// which Put keeps when they are omitted. Applying a document that repeats them then changes nothing.
func (s *Store) omitUnchangedSecrets(spec admin.Upstream, old *Upstream) admin.Upstream {
	if old == nil || old.URL != spec.URL {
		return spec
	}
	isEqual := func(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }
	if password, err := s.Password(old); err == nil && old.Username == spec.Username && isEqual(password, spec.Password) {
		spec.Password = ""
	}
	if key, err := s.ClientKey(old); err == nil && isEqual(key, spec.ClientKey) {
		spec.ClientKey = ""
	}
	return spec
}

// sealPassword returns the encrypted password to store with spec. If spec has none, the old
// password is kept, unless the user or the URL changes: it must not be sent to another server.
func (s *Store) sealPassword(p *settings.Plan, spec admin.Upstream, old *Upstream) ([]byte, error) {
	if spec.Password != "" {
		return s.cfg.Seal(sealContext(FolderOf(spec.Host)), spec.Password)
	}
	if old == nil || len(old.Sealed) == 0 || spec.Username == "" {
		return nil, nil
	}
	if old.Username != spec.Username || old.URL != spec.URL {
		p.Warnf("the stored password for %s is dropped, because the user or the URL changes: give the password again", old.Host)
		return nil, nil
	}
	if _, err := s.Password(old); err != nil {
		p.Warnf("%s", describeUnreadable(old))
	}
	return old.Sealed, nil
}

// ResealPasswords encrypts each password and client key that depends on this node's second secret
// with its first one, so that the second can be retired.
//
// A node calls it once after each start, which is when its secrets can have changed. Calling it
// periodically would let nodes with opposite orders of the secrets undo each other's work.
func (s *Store) ResealPasswords(ctx context.Context) error {
	_, err := settings.Update(ctx, s.cfg.Settings, "", func(p *settings.Plan) error {
		rows, err := s.table.Rows(p)
		if err != nil {
			return err
		}
		for _, row := range rows {
			isChanged := false
			for use, sealed := range map[string]*[]byte{sealContext(row.ID): &row.Value.Sealed, keySealContext(row.ID): &row.Value.SealedKey} {
				text, isCurrentKey, err := s.cfg.Unseal(use, *sealed)
				if err != nil || isCurrentKey { // there is none, or Warnings reports it
					continue
				}
				if *sealed, err = s.cfg.Seal(use, text); err != nil {
					return err
				}
				isChanged = true
			}
			if !isChanged {
				continue
			}
			if err := s.table.Put(p, row.ID, row.Value); err != nil {
				return err
			}
		}
		return nil
	})
	return err
}
