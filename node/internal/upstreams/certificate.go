package upstreams

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// maxClientCertSize limits the client certificate and its key, each.
const maxClientCertSize = 16 << 10

// keySealContext is sealContext for the key of the client certificate. It differs, so that the key
// cannot be copied into the password, which is sent to the registry.
func keySealContext(folder string) string { return "upstream client key " + folder }

// normalizeClientCertificate validates the client certificate of u, and its key if one is given.
func normalizeClientCertificate(u *admin.Upstream) error {
	invalid := oci.ErrUnsupported.Because
	switch {
	case u.ClientCert == "" && u.ClientKey == "":
		return nil
	case u.ClientCert == "":
		return invalid("a client key without a client certificate")
	case len(u.ClientCert) > maxClientCertSize || len(u.ClientKey) > maxClientCertSize:
		return invalid("the client certificate or its key has more than %d KiB", maxClientCertSize>>10)
	case strings.HasPrefix(strings.ToLower(u.URL), "http://"):
		return invalid("a client certificate needs a URL with https://")
	}
	chain, err := textfile.Certificates([]byte(u.ClientCert)) // drops a private key, which flotilla get would print
	if err != nil {
		return invalid("the client certificate of %s %v", u.Host, err)
	}
	u.ClientCert = string(chain)
	if u.ClientKey == "" {
		return nil
	}
	key, err := textfile.PrivateKey([]byte(u.ClientKey))
	if err != nil {
		return invalid("the client key of %s %v", u.Host, err)
	}
	u.ClientKey = string(key)
	if !isKeyPair(u.ClientCert, u.ClientKey) {
		return invalid("the client key of %s does not belong to the first certificate of its client certificate", u.Host)
	}
	return nil
}

func isKeyPair(chain, key string) bool {
	_, err := tls.X509KeyPair([]byte(chain), []byte(key))
	return err == nil
}

// ClientKey returns the decrypted key of an upstream's client certificate, or "" if it has none. Its
// error is like that of Password.
func (s *Store) ClientKey(u *Upstream) (string, error) {
	if len(u.SealedKey) == 0 {
		return "", nil
	}
	key, _, err := s.cfg.Unseal(keySealContext(u.Folder), u.SealedKey)
	if err != nil {
		return "", oci.ErrUnavailable.Because("%s", describeUnreadableKey(u)).Wrap(err)
	}
	return key, nil
}

func describeUnreadableKey(u *Upstream) string {
	return fmt.Sprintf("the client key for %s cannot be read: enter it again with %s --client-key FILE", u.Host, u.setCommand())
}

// sealClientKey returns the encrypted client key to store with spec. If spec has a certificate but no key, as
// after a renewal, the old key is kept if it matches the certificate and the URL is unchanged.
func (s *Store) sealClientKey(p *settings.Plan, spec admin.Upstream, old *Upstream) ([]byte, error) {
	switch {
	case spec.ClientCert == "":
		return nil, nil
	case spec.ClientKey != "":
		return s.cfg.Seal(keySealContext(FolderOf(spec.Host)), spec.ClientKey)
	case old != nil && len(old.SealedKey) > 0 && old.URL == spec.URL:
		key, err := s.ClientKey(old)
		if err != nil && old.ClientCert == spec.ClientCert {
			p.Warnf("%s", describeUnreadableKey(old))
			return old.SealedKey, nil
		}
		if isKeyPair(spec.ClientCert, key) {
			return old.SealedKey, nil
		}
	}
	return nil, oci.ErrUnsupported.Because("the client certificate for %s needs its key: a stored key is kept only if it fits the certificate and the URL is unchanged", spec.Host)
}

// certificateExpiry returns when the client certificate of u expires, or zero if it has none.
func (u *Upstream) certificateExpiry() time.Time {
	if block, _ := pem.Decode([]byte(u.ClientCert)); block != nil {
		if leaf, err := x509.ParseCertificate(block.Bytes); err == nil {
			return leaf.NotAfter
		}
	}
	return time.Time{}
}
