package signing

import (
	"regexp"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// anyRef is the sourceRef of a signer that is meant to accept every ref.
const anyRef = "*"

const sourceRefAdvice = `add sourceRef: "refs/tags/*" or another ref, or sourceRef: "*" to accept all`

var (
	subjectWithRef = regexp.MustCompile(`@refs/[^*]`)
	// sourceWithRef finds an @ in the path. One before the host follows a user name.
	sourceWithRef = regexp.MustCompile(`[^/]/[^/].*@`)
	secondRef     = regexp.MustCompile(`[,|]\s*refs/`)
)

func isOnGitHub(spec admin.Signer) bool { return strings.Contains(spec.Subject, "/.github/workflows/") }

func limitsRef(spec admin.Signer) bool { return spec.SourceRef != "" && spec.SourceRef != anyRef }

// hasRefOnlyInSubject reports whether a signer names the ref of its workflow's file, but not that of the code.
func hasRefOnlyInSubject(spec admin.Signer) bool {
	return spec.SourceRef == "" && subjectWithRef.MatchString(spec.Subject)
}

// FindUnsafe is the settings.UnsafeFinder for signers.
func FindUnsafe(from settings.Reader) (entries []settings.UnsafeEntry, err error) {
	signers, err := loadSigners(from, nil)
	for _, s := range signers {
		if message := describeMisleadingSigner(s.Signer); message != "" {
			entries = append(entries, settings.UnsafeEntry{Identity: s.describe(), Path: "signers", Message: message})
		}
	}
	return entries, err
}

// describeMisleadingSigner returns a message if a signer does not mean what it seems to, or else "".
func describeMisleadingSigner(spec admin.Signer) string {
	name := "the signer " + spec.Name
	switch {
	case spec.Source == placeholderSource:
		return name + " was exported by version 0.7.0, and accepts nothing: write its source and sourceRef again"
	case sourceWithRef.MatchString(spec.Source):
		return name + " has a ref in its source, so it accepts nothing: move what follows the @ into sourceRef"
	case secondRef.MatchString(spec.SourceRef):
		return name + " accepts none of the refs in its sourceRef, which is one pattern and no list: add one signer for each ref"
	case strings.ContainsAny(spec.SourceRef, "[?"): // Git allows neither in a ref
		return name + " accepts nothing, because * is the only wildcard in a sourceRef: write one such as refs/tags/v*"
	case isOnGitHub(spec) && limitsRef(spec) && !strings.HasPrefix(spec.SourceRef, "refs"):
		return name + " accepts nothing, because GitHub's refs begin with refs/: write a sourceRef such as refs/heads/main"
	case spec.SourceRef == "" && isOtherRepository(spec.Source, spec.Subject):
		return name + " accepts builds of every branch and pull request, " +
			"because its subject does not limit the ref of its source: " + sourceRefAdvice
	}
	return ""
}

// mayAcceptOwnBranches reports whether a signer's limit on the ref holds only if its workflow is not reusable. On GitHub, a
// branch can call a workflow of its own repository at a tag. Most such signers are right, so they are accepted.
func mayAcceptOwnBranches(spec admin.Signer) bool {
	return isOnGitHub(spec) && hasRefOnlyInSubject(spec) && !isOtherRepository(spec.Source, spec.Subject)
}
