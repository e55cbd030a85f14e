package signing

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/sigstore/sigstore-go/pkg/fulcio/certificate"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

var (
	identityText = regexp.MustCompile(`^[!-~]{1,500}$`)
	// regexpSyntax finds what people copy from cosign's --certificate-identity-regexp. A prefix such as "v1.*" is not among it.
	regexpSyntax = regexp.MustCompile(`^\^|\$$|\\|\*.|[^0-9]\.[*+]$`)
	// ownedURL matches a URL whose host and first path component are complete. Its group is the part before that component.
	ownedURL = regexp.MustCompile(`^([a-z][a-z0-9+.-]*://[^/]+/)[^/]+/`)
	// hostAndPath matches a repository with its host. The scheme is optional, because CircleCI's certificates have none.
	hostAndPath = regexp.MustCompile(`^[^/]+[.:][^/]*/`)
	// ownedPath is ownedURL for a repository without a scheme.
	ownedPath = regexp.MustCompile(`^[^/:]+\.[^/]+/[^/]+/`)
)

// isIdentity reports whether a signer has any field of an identity.
func isIdentity(spec admin.Signer) bool {
	return spec.Issuer != "" || spec.Subject != "" || spec.Source != "" || spec.SourceRef != "" || spec.TrustedRoot != ""
}

func compileIdentity(spec admin.Signer, cache rootCache) (*signer, error) {
	if spec.Keys != "" || spec.Issuer == "" || spec.Subject == "" || spec.TrustedRoot == "" {
		return nil, oci.ErrUnsupported.Because("a signer needs either keys, or all of issuer, subject and trustedRoot")
	}
	if !identityText.MatchString(spec.Issuer) || strings.Contains(spec.Issuer, "*") || !strings.Contains(spec.Issuer, "://") {
		return nil, oci.ErrUnsupported.Because("issuer must be one exact URL, such as https://token.actions.githubusercontent.com, not %.80q", spec.Issuer)
	}
	if err := checkOwnedPattern("subject", spec.Subject, ownedURL); err != nil {
		return nil, err
	}
	if strings.HasPrefix(spec.Subject, "repo:") || strings.HasPrefix(spec.Subject, "project_path:") {
		return nil, oci.ErrUnsupported.Because("subject must be the workflow's URL, as for cosign's --certificate-identity, not the token's claim %.80q", spec.Subject)
	}
	if spec.Source != "" {
		if err := checkSource(spec.Source); err != nil {
			return nil, err
		}
	}
	if spec.SourceRef != "" {
		if err := checkPattern("sourceRef", spec.SourceRef); err != nil {
			return nil, err
		}
	}
	roots, err := cache.parseRoots(spec.TrustedRoot)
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

func checkSource(pattern string) error {
	switch {
	case strings.Contains(pattern, "://"):
		return checkOwnedPattern("source", pattern, ownedURL)
	case hostAndPath.MatchString(pattern):
		return checkOwnedPattern("source", pattern, ownedPath)
	}
	return oci.ErrUnsupported.Because("source must be a URL, such as https://github.com/acme/till, or for CircleCI github.com/acme/till, not %.80q", pattern)
}

// checkOwnedPattern refuses a pattern that strangers could match with an account or a host of their own.
func checkOwnedPattern(field, pattern string, ownedPrefix *regexp.Regexp) error {
	if err := checkPattern(field, pattern); err != nil {
		return err
	}
	prefix, isPrefix := strings.CutSuffix(pattern, "*")
	if isPrefix && !ownedPrefix.MatchString(prefix) {
		return oci.ErrUnsupported.Because("%s %.80q leaves the host or the owner open: a * must follow both, as in https://github.com/acme/*", field, pattern)
	}
	return nil
}

func checkPattern(field, pattern string) error {
	switch {
	case !identityText.MatchString(pattern):
		return oci.ErrUnsupported.Because("%s must have up to 500 ASCII characters and no spaces, not %.80q", field, pattern)
	case regexpSyntax.MatchString(pattern):
		return oci.ErrUnsupported.Because("%s is not a regular expression, and can have a * only at its end and without a dot, not as in %.80q", field, pattern)
	}
	return nil
}

func matchesPattern(pattern, value string) bool {
	prefix, isPrefix := strings.CutSuffix(pattern, "*")
	return value == pattern || (isPrefix && strings.HasPrefix(value, prefix))
}

// identity is what a verified certificate says about its holder. source and sourceRef are empty unless that is a CI job.
type identity struct{ issuer, subject, source, sourceRef string }

func readIdentity(c *certificate.Summary) identity {
	id := identity{issuer: c.Issuer, subject: c.SubjectAlternativeName, source: c.SourceRepositoryURI}
	id.sourceRef = cmp.Or(c.SourceRepositoryRef, c.GithubWorkflowRef) // older certificates have only the second
	if id.source == "" && c.GithubWorkflowRepository != "" {          // older certificates name the repository without its host
		id.source = c.GithubWorkflowRepository
		if match := ownedURL.FindStringSubmatch(id.subject); match != nil {
			id.source = match[1] + id.source
		}
	}
	return id
}

func (id identity) String() string {
	text := fmt.Sprintf("issuer %.500q, subject %.500q", id.issuer, id.subject)
	if id.source != "" {
		text += fmt.Sprintf(", source %.500q", id.source)
	}
	if id.sourceRef != "" {
		text += fmt.Sprintf(", sourceRef %.500q", id.sourceRef)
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
	case s.Source == "" && isOtherRepository(id.source, id.subject):
		return &reason{rankIdentity, "is from a run of that workflow for another repository: " + adviseSource(id.source)}
	case limitsRef(s.Signer) && id.sourceRef == "":
		return &reason{rankIdentity, "has a certificate that names no ref, which the signer's sourceRef requires"}
	case limitsRef(s.Signer) && !matchesPattern(s.SourceRef, id.sourceRef):
		return &reason{rankIdentity, fmt.Sprintf("is from a build of another ref: sourceRef %.500q", id.sourceRef)}
	}
	return nil
}

// isOtherRepository reports whether there is a source, and the workflow in subject lies outside it.
func isOtherRepository(source, subject string) bool {
	return source != "" && !strings.HasPrefix(subject, source+"/")
}

// adviseSource advises only a value that a signer can have, and that matches no other source.
func adviseSource(source string) string {
	if checkSource(source) != nil || strings.HasSuffix(source, "*") {
		return fmt.Sprintf("no signer can name exactly %.500q", source)
	}
	return fmt.Sprintf("if you trust it, add source: %q to the signer, and a sourceRef", source)
}
