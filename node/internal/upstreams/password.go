package upstreams

import (
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"regexp"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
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

// SecretKinds declares the confidential values of upstreams.
func SecretKinds() []sealed.Kind {
	return []sealed.Kind{
		{Name: "upstream-password", What: "the password for an upstream", Where: sealed.Encrypted,
			Replace: "change it at the upstream, and run `flotilla upstream set NAME --password-stdin`",
			Purpose: sealContext(`\S+`), List: listSecrets("sealed", sealContext, false)},
		{Name: "upstream-key", What: "the key of the client certificate for an upstream", Where: sealed.Encrypted,
			Replace: "revoke the certificate, and run `flotilla upstream set NAME --client-cert FILE --client-key FILE`",
			Purpose: keySealContext(`\S+`), List: listSecrets("sealedKey", keySealContext, false)},
		{Name: "centre-password", What: "the copy of `site-credential` in a site's upstream `*`", Where: sealed.Encrypted,
			Replace: "replace `site-credential`",
			Purpose: sealContext(regexp.QuoteMeta(Wildcard)), List: listSecrets("sealed", sealContext, true)},
	}
}

// listSecrets lists one encrypted field by host: either the password for a site's centre, or all other values.
func listSecrets(field string, purposeOf func(folder string) string, wantsCentre bool) sealed.Lister {
	return func(from settings.Reader) (selected []settings.Secret, err error) {
		all, err := sealed.InRows(newTable(nil).Prefix, field, purposeOf)(from)
		for _, s := range all {
			u := Upstream{Folder: s.Owner}
			if json.Unmarshal(s.Record.Value, &u.record) == nil && u.Folder != Wildcard {
				s.Owner = u.Host
			}
			if isCentre := u.IsCentre() && field == "sealed"; isCentre == wantsCentre {
				selected = append(selected, s)
			}
		}
		return selected, err
	}
}
