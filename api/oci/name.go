package oci

import (
	"regexp"
	"strings"

	"github.com/opencontainers/go-digest"
)

// maxNameLength limits a repository name. The specification sets no limit, but most clients allow
// 255 characters for host and name together.
const maxNameLength = 255

// These are the name and tag grammars from distribution-spec, "Pulling manifests", anchored at both
// ends.
var (
	nameGrammar = regexp.MustCompile(`^[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*(?:/[a-z0-9]+(?:(?:\.|_|__|-+)[a-z0-9]+)*)*$`)
	tagGrammar  = regexp.MustCompile(`^[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}$`)
)

// CheckName returns ErrNameInvalid unless name is a valid repository name.
func CheckName(name string) error {
	if len(name) > maxNameLength {
		return ErrNameInvalid.Because("the repository name is longer than %d characters", maxNameLength)
	}
	if !nameGrammar.MatchString(name) {
		return ErrNameInvalid.Because("invalid repository name %q: use lower-case letters and digits, separated by . _ __ - or /", name)
	}
	return nil
}

// CheckTag returns ErrTagInvalid unless tag is a valid tag.
func CheckTag(tag string) error {
	if !tagGrammar.MatchString(tag) {
		return ErrTagInvalid.Because("invalid tag %.128q: use up to 128 letters, digits, _ . and -, not starting with . or -", tag)
	}
	return nil
}

// Reference is a tag or a digest, as it follows /manifests/ in a request. Exactly one field is set.
type Reference struct {
	Tag    string
	Digest digest.Digest
}

// ParseReference parses s as a digest if it contains a colon, and as a tag otherwise.
func ParseReference(s string) (Reference, error) {
	if strings.Contains(s, ":") {
		d, err := ParseDigest(s)
		return Reference{Digest: d}, err
	}
	if err := CheckTag(s); err != nil {
		return Reference{}, err
	}
	return Reference{Tag: s}, nil
}

// String returns the tag or the digest.
func (r Reference) String() string {
	if r.Digest != "" {
		return r.Digest.String()
	}
	return r.Tag
}
