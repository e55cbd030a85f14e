package admin

import (
	"cmp"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

// Signer gives a name to public keys, or to an identity that signs without keys. It is an entry of the section "signers".
type Signer struct {
	Name string `json:"name" yaml:"name"`
	Keys string `json:"keys" yaml:"keys,omitempty"` // in PEM; a signature by any of them counts

	// An identity has these fields instead of Keys. Subject, Source and SourceRef match by prefix if they end in "*".
	Issuer      string `json:"issuer,omitempty" yaml:"issuer,omitempty"`           // the OIDC issuer that the certificate names
	Subject     string `json:"subject,omitempty" yaml:"subject,omitempty"`         // the workflow or account that has signed
	Source      string `json:"source,omitempty" yaml:"source,omitempty"`           // the repository for which the workflow ran
	SourceRef   string `json:"sourceRef,omitempty" yaml:"sourceRef,omitempty"`     // the Git ref of the code that was built
	TrustedRoot string `json:"trustedRoot,omitempty" yaml:"trustedRoot,omitempty"` // one or more of Sigstore's trusted roots, in JSON
}

// Requirement says what an image needs before certain tags may name it. It is an entry of the section "require".
type Requirement struct {
	Repositories []string              `json:"repositories" yaml:"repositories,flow"`
	Tags         []string              `json:"tags,omitempty" yaml:"tags,flow,omitempty"` // empty for all but attachment tags
	SignedBy     string                `json:"signedBy,omitempty" yaml:"signedBy,omitempty"`
	Attested     []RequiredAttestation `json:"attested,omitempty" yaml:"attested,omitempty"`
}

// Scope returns the patterns of the rule, such as pos/**:stable,v*.
func (r Requirement) Scope() string {
	return strings.Join(r.Repositories, ",") + ":" + cmp.Or(strings.Join(r.Tags, ","), "*")
}

// RequiredAttestation is an in-toto statement that a signer must have made about an image.
type RequiredAttestation struct {
	By     string `json:"by" yaml:"by"`
	Type   string `json:"type" yaml:"type"`                         // the predicate type, a URI
	Within string `json:"within,omitempty" yaml:"within,omitempty"` // the greatest age, such as 7d
}

// Verification lists what the mesh's signers have signed about one image.
type Verification struct {
	SignedBy []string              `json:"signedBy,omitempty"`
	Attested []VerifiedAttestation `json:"attested,omitempty"` // the newest of each signer and type
}

// VerifiedAttestation is an in-toto statement with a valid signature.
type VerifiedAttestation struct {
	By   string    `json:"by"`
	Type string    `json:"type"`
	Time time.Time `json:"time,omitzero"` // as its predicate states
}

// RequirementReport is the response of GET /flotilla/v1/verify.
type RequirementReport struct {
	Rules    []string     `json:"rules"`    // one line for each signer and each rule
	Passed   int          `json:"passed"`   // tags that meet all their rules
	Failed   int          `json:"failed"`   // tags that do not, or whose signatures cannot be read
	Failures []TagFailure `json:"failures"` // the first 1,000
	Warnings []string     `json:"warnings,omitempty"`
}

// TagFailure is an existing tag that the rules would refuse.
type TagFailure struct {
	Repository string        `json:"repository"`
	Tag        string        `json:"tag"`
	Digest     digest.Digest `json:"digest"`
	Message    string        `json:"message"`
}
