package oci

import (
	"strings"

	"github.com/opencontainers/go-digest"
)

// maxNameLength limits a repository name. The specification sets no limit, but most clients allow
// 255 characters for host and name together.
const maxNameLength = 255

// CheckName returns ErrNameInvalid unless name is a valid repository name.
func CheckName(name string) error {
	if len(name) > maxNameLength {
		return ErrNameInvalid.Because("the repository name is longer than %d characters", maxNameLength)
	}
	if !matchesNameGrammar(name) {
		return ErrNameInvalid.Because("invalid repository name %q: use lower-case letters and digits, separated by . _ __ - or /", name)
	}
	return nil
}

// CheckTag returns ErrTagInvalid unless tag is a valid tag.
func CheckTag(tag string) error {
	if !matchesTagGrammar(tag) {
		return ErrTagInvalid.Because("invalid tag %.128q: use up to 128 letters, digits, _ . and -, not starting with . or -", tag)
	}
	return nil
}

// matchesNameGrammar implements the grammar of distribution-spec, "Pulling manifests": lower-case letters and
// digits, joined by "/", ".", "_", "__" or any number of dashes. It avoids the specification's regular
// expression, because every request is checked and the expression would take a twentieth of a small request's
// time.
func matchesNameGrammar(name string) bool {
	start := 0 // of the separator that ends at i
	for i := range len(name) {
		if c := name[i]; (c < 'a' || c > 'z') && (c < '0' || c > '9') {
			continue
		}
		switch separator := name[start:i]; {
		case separator == "":
		case start == 0:
			return false
		case separator != "/" && separator != "." && separator != "_" && separator != "__" && strings.Trim(separator, "-") != "":
			return false
		}
		start = i + 1
	}
	return name != "" && start == len(name)
}

// matchesTagGrammar implements the grammar for tags of the same section.
func matchesTagGrammar(tag string) bool {
	return tag != "" && len(tag) <= maxTagLength && tag[0] != '.' && tag[0] != '-' &&
		!strings.ContainsFunc(tag, func(r rune) bool { return !isNameRune(r) && (r < 'A' || r > 'Z') })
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
