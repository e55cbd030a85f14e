package sealed

import (
	"encoding/json"
	"strings"

	"github.com/flotilla-registry/flotilla/api/settings"
)

// Kind describes one sort of confidential value. The texts are Markdown, as in SECURITY.md.
type Kind struct {
	Name  string // operators type it, so a released one never changes
	What  string
	Where string // one of the places below
	// Replace says how an operator replaces a value. It is "" if the value gives a thief nothing beyond the mesh's
	// secret, and the mesh does without it.
	Replace string
	// Purpose is a regular expression for the purposes with which values are encrypted, or "" if they are not.
	Purpose string
	// List is nil if the values are not in the settings.
	List Lister
}

// Lister returns the values of one Kind.
type Lister = func(from settings.Reader) ([]settings.Secret, error)

// The values of Kind.Where.
const (
	Encrypted = "metadata, encrypted"
	Plain     = "metadata"
	Hashed    = "metadata, hashed"
	InFile    = "a file of each node"
	Elsewhere = "outside the mesh"
)

// InRows lists the encrypted values in one field of all settings below prefix. The rest of a setting's key is the
// value's owner.
func InRows(prefix, field string, purposeOf func(owner string) string) Lister {
	return func(from settings.Reader) (secrets []settings.Secret, err error) {
		records, err := from.List(prefix)
		for _, r := range records {
			var fields map[string]json.RawMessage
			s := settings.Secret{Owner: strings.TrimPrefix(r.Key, prefix), Record: r, Field: field}
			if json.Unmarshal(r.Value, &fields) == nil && json.Unmarshal(fields[field], &s.Value) == nil && len(s.Value) > 0 {
				s.Purpose = purposeOf(s.Owner)
				secrets = append(secrets, s)
			}
		}
		return secrets, err
	}
}

// InRow is InRows for a table that has at most one row.
func InRow(prefix, field, purpose string) Lister {
	return func(from settings.Reader) ([]settings.Secret, error) {
		secrets, err := InRows(prefix, field, func(string) string { return purpose })(from)
		for i := range secrets {
			secrets[i].Owner = ""
		}
		return secrets, err
	}
}

// The names of this package's kinds.
const (
	meshSecretKind  = "mesh-secret"
	tlsKeyKind      = "tls-key"
	certificateKind = "tls-certificate"
	siteKind        = "site"
)

// SigningKeyKind names the Kind whose key the sites of a centre trust.
const SigningKeyKind = "bundle-key"

// OwnKinds returns the kinds that belong to no other feature.
func OwnKinds() []Kind {
	return []Kind{
		{Name: meshSecretKind, What: "the mesh's secret, at each member", Where: InFile, Replace: "change the secret"},
		{Name: tlsKeyKind, What: "the key of `--tls-key`, at each member", Where: InFile, Replace: "install a certificate with a new key"},
		{Name: certificateKind, What: "the stolen certificate, which clients and sites trust until it expires", Where: Elsewhere,
			Replace: "revoke it or replace its CA, and run `flotilla secret accept " + certificateKind + "`"},
		{Name: siteKind, What: "each site's trust in the key that signs bundles", Where: Elsewhere,
			Replace: "replace `" + SigningKeyKind + "`; a connected site then confirms by itself, and another with its inventory"},
		{Name: "theft-record", What: "the key of the fingerprints of stolen values", Where: Encrypted,
			Purpose: keyPurpose, List: InRow(theftTable().Prefix, "sealedKey", keyPurpose)},
	}
}

func joinID(kind, owner string) string {
	if owner == "" {
		return kind
	}
	return kind + "/" + owner
}
