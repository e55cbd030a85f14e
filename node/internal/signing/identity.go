package signing

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/sigstore/sigstore-go/pkg/fulcio/certificate"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
)

var (
	identityText = regexp.MustCompile(`^[!-~]{1,500}$`)
	// regexpSyntax finds what people copy from cosign's --certificate-identity-regexp. A prefix such as "v1.*" is not among it.
	regexpSyntax = regexp.MustCompile(`^\^|\$$|\\|\*.|[^0-9]\.[*+]$`)
	// ownedURL matches a URL whose host and first path component are complete. Its group is the part before that component.
	ownedURL = regexp.MustCompile(`^([a-z][a-z0-9+.-]*://[^/]+/)[^/]+/`)
)

// isIdentity reports whether a signer has any field of an identity.
func isIdentity(spec admin.Signer) bool {
	return spec.Issuer != "" || spec.Subject != "" || spec.Source != "" || spec.TrustedRoot != ""
}

func compileIdentity(spec admin.Signer) (*signer, error) {
	if spec.Keys != "" || spec.Issuer == "" || spec.Subject == "" || spec.TrustedRoot == "" {
		return nil, oci.ErrUnsupported.Because("a signer needs either keys, or all of issuer, subject and trustedRoot")
	}
	if !identityText.MatchString(spec.Issuer) || strings.Contains(spec.Issuer, "*") || !strings.Contains(spec.Issuer, "://") {
		return nil, oci.ErrUnsupported.Because("issuer must be one exact URL, such as https://token.actions.githubusercontent.com, not %.80q", spec.Issuer)
	}
	if err := checkPattern("subject", spec.Subject); err != nil {
		return nil, err
	}
	if strings.HasPrefix(spec.Subject, "repo:") || strings.HasPrefix(spec.Subject, "project_path:") {
		return nil, oci.ErrUnsupported.Because("subject must be the workflow's URL, as for cosign's --certificate-identity, not the token's claim %.80q", spec.Subject)
	}
	if spec.Source != "" {
		if !strings.Contains(spec.Source, "://") {
			return nil, oci.ErrUnsupported.Because("source must be a URL, such as https://github.com/acme/till, not %.80q", spec.Source)
		}
		if err := checkPattern("source", spec.Source); err != nil {
			return nil, err
		}
	}
	roots, err := parseTrustedRoots(spec.TrustedRoot)
	if err != nil {
		return nil, oci.ErrUnsupported.Because("the field trustedRoot %v", err)
	}
	s := &signer{Signer: spec, roots: roots}
	s.TrustedRoot = ""
	for _, r := range roots {
		s.TrustedRoot += r.text + "\n"
		s.fingerprints = append(s.fingerprints, r.hash.Encoded()[:32])
	}
	if len(s.TrustedRoot) > maxRootsSize { // the line ends count when the stored signer is read
		return nil, oci.ErrUnsupported.Because("the field trustedRoot %v", errLargeRoots)
	}
	return s, nil
}

// checkPattern refuses a pattern that strangers could match with an account or a host of their own.
func checkPattern(field, pattern string) error {
	prefix, isPrefix := strings.CutSuffix(pattern, "*")
	switch {
	case !identityText.MatchString(pattern):
		return oci.ErrUnsupported.Because("%s must have up to 500 ASCII characters and no spaces, not %.80q", field, pattern)
	case regexpSyntax.MatchString(pattern):
		return oci.ErrUnsupported.Because("%s is not a regular expression, and can have a * only at its end and without a dot, not as in %.80q", field, pattern)
	case isPrefix && !ownedURL.MatchString(prefix):
		return oci.ErrUnsupported.Because("%s %.80q leaves the host or the owner open: a * must follow both, as in https://github.com/acme/*", field, pattern)
	}
	return nil
}

func matchesPattern(pattern, value string) bool {
	prefix, isPrefix := strings.CutSuffix(pattern, "*")
	return value == pattern || (isPrefix && strings.HasPrefix(value, prefix))
}

// identity is what a verified certificate says about its holder. source is empty unless that is a CI job.
type identity struct{ issuer, subject, source string }

func readIdentity(c *certificate.Summary) identity {
	id := identity{issuer: c.Issuer, subject: c.SubjectAlternativeName, source: c.SourceRepositoryURI}
	if id.source == "" && c.GithubWorkflowRepository != "" { // older certificates name the repository without its host
		id.source = c.GithubWorkflowRepository
		if match := ownedURL.FindStringSubmatch(id.subject); match != nil {
			id.source = match[1] + id.source
		}
	}
	return id
}

func (id identity) String() string {
	text := fmt.Sprintf("issuer %.200q, subject %.300q", id.issuer, id.subject)
	if id.source != "" {
		text += fmt.Sprintf(", source %.200q", id.source)
	}
	return text
}

// checkIdentity returns nil if id is the signer's. Any repository can call a public reusable workflow, and then gets that
// workflow's subject. So a signer without a source accepts only runs for the workflow's own repository.
func (s *signer) checkIdentity(id identity) *reason {
	hasOtherSource := s.Source != "" && !matchesPattern(s.Source, id.source)
	switch {
	case id.issuer != s.Issuer || !matchesPattern(s.Subject, id.subject) || hasOtherSource:
		return &reason{rankIdentity, "is by another identity: " + id.String()}
	case s.Source == "" && id.source != "" && !strings.HasPrefix(id.subject, id.source+"/"):
		return &reason{rankIdentity, fmt.Sprintf("is from a run of that workflow for another repository: if you trust it, add source: %.200q to the signer", id.source)}
	}
	return nil
}
