package admin

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// Limits of image lists. One list must fit into a request and a setting. Each distinct image may be followed at
// an upstream, and each line may be tried on every repository.
const (
	maxListedImages      = 1000
	maxImageListBytes    = 200 << 10
	maxDistinctPinned    = 2000
	maxPinnedLines       = 10_000
	maxImageListNameSize = 128
)

// NameList is a text with one image on each line: NAME, NAME:TAG, NAME@DIGEST or NAME:TAG@DIGEST. It may have
// blank lines, and comments after #. It is a string so that a Pin stays comparable.
type NameList string

// ImageCheck is the request of POST /flotilla/v1/pins/check.
type ImageCheck struct {
	Names NameList `json:"names"`
}

// CheckedImages is the response of POST /flotilla/v1/pins/check.
type CheckedImages struct {
	// Unavailable has the images of the list that a pin would not get, in the order of their lines.
	Unavailable []UnavailableImage `json:"unavailable"`
}

// UnavailableImage is an image that the mesh lacks, cannot fetch, or has blocked.
type UnavailableImage struct {
	Name   string `json:"name"`
	Reason string `json:"reason"`
	// IsBlocked tells that the image is withdrawn on purpose, and not absent.
	IsBlocked bool `json:"blocked,omitempty"`
}

// ImageName is a line of a NameList. It has a tag, a digest or both.
type ImageName struct {
	Repo, Tag string
	Digest    digest.Digest
}

// Reference returns the digest, or without one the tag.
func (n ImageName) Reference() string { return cmp.Or(n.Digest.String(), n.Tag) }

// String returns the name as a line of a NameList.
func (n ImageName) String() string {
	return joinReference(joinReference(n.Repo, n.Tag), n.Digest.String())
}

// joinReference appends a tag or a digest, which may be empty, to a name.
func joinReference(name, reference string) string {
	switch {
	case reference == "":
		return name
	case strings.Contains(reference, ":"):
		return name + "@" + reference
	}
	return name + ":" + reference
}

// Parse returns the images in the order of their lines. A host is spelled as in the name of a mirrored
// repository. The error is oci.ErrUnsupported, and names the line.
func (l NameList) Parse() (names []ImageName, _ error) {
	for i, line := range strings.Split(string(l), "\n") {
		line = trimImageLine(line)
		if line == "" {
			continue
		}
		name, err := parseImageName(line)
		if err != nil {
			return nil, oci.ErrUnsupported.Because("line %d: %.200q is not the name of an image: %v", i+1, line, err)
		}
		names = append(names, name)
	}
	if len(names) == 0 {
		return nil, oci.ErrUnsupported.Because("the list names no image")
	}
	return names, nil
}

// trimImageLine removes a comment, and what editors, spreadsheets, YAML and kubectl put around a name.
func trimImageLine(line string) string {
	line, _, _ = strings.Cut(line, "#")
	isPadding := func(r rune) bool {
		return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) || strings.ContainsRune("\"',;\x1a", r)
	}
	for _, prefix := range []string{"- ", "image: ", "docker://", "docker-pullable://", "oci://"} {
		line = strings.TrimPrefix(strings.TrimFunc(line, isPadding), prefix)
	}
	return line
}

func parseImageName(text string) (n ImageName, err error) {
	if strings.ContainsAny(text, " \t,;*") {
		return n, errors.New("write one name on each line, without wildcards, and begin a comment with #")
	}
	if _, err := oci.ParseDigest(text); err == nil {
		return n, errors.New("a digest needs its repository, as in NAME@DIGEST")
	}
	named, sum, hasDigest := strings.Cut(text, "@")
	if !hasDigest {
		n.Tag = "latest"
	} else if n.Digest, err = oci.ParseDigest(sum); err != nil {
		return n, err
	}
	if colon := strings.LastIndexByte(named, ':'); colon > strings.LastIndexByte(named, '/') {
		named, n.Tag = named[:colon], named[colon+1:]
		err = oci.CheckTag(n.Tag)
	}
	if host, rest, hasFolder := strings.Cut(named, "/"); hasFolder && strings.ContainsAny(host, ".:") {
		host = strings.ToLower(host)
		if host == "index.docker.io" || host == "registry-1.docker.io" {
			host = "docker.io"
		}
		if host == "docker.io" && !strings.Contains(rest, "/") {
			rest = "library/" + rest
		}
		named = oci.EscapeHost(host) + "/" + rest
	}
	n.Repo = named
	return n, cmp.Or(oci.CheckName(n.Repo), err)
}

// Resolve returns the list in its stored form: sorted, without repetitions and comments, and with the repository
// names that resolve gives. An empty list stays empty.
func (l NameList) Resolve(resolve func(repo string) (resolved string, isMirrored bool)) (NameList, error) {
	if l == "" {
		return "", nil
	}
	names, err := l.Parse()
	lines := make([]string, len(names))
	for i, name := range names {
		name.Repo, _ = resolve(name.Repo)
		lines[i] = name.String() + "\n"
	}
	slices.Sort(lines)
	return NameList(strings.Join(slices.Compact(lines), "")), err
}

// Lines returns the lines of a list in its stored form.
func (l NameList) Lines() []string { return strings.Fields(string(l)) }

// Summarize returns a short text that changes with the content of a list in its stored form.
func (l NameList) Summarize() string {
	return fmt.Sprintf("%d listed (%.12s)", len(l.Lines()), digest.FromString(string(l)).Encoded())
}

// Check validates the list's lines and its size.
func (l NameList) Check() error {
	names, err := l.Parse()
	if len(names) > maxListedImages || len(l) > maxImageListBytes {
		return oci.ErrUnsupported.Because("a list has at most %d images in %d KiB: split it, or use patterns", maxListedImages, maxImageListBytes>>10)
	}
	return err
}

// CheckTotal applies the limits for all pins of zones, or all of sites, to the concatenation of their stored lists.
func (l NameList) CheckTotal() error {
	lines := l.Lines()
	slices.Sort(lines)
	if len(lines) > maxPinnedLines || len(slices.Compact(lines)) > maxDistinctPinned {
		return oci.ErrDenied.Because("the lists of all pins together have at most %d different images in %d lines: use patterns", maxDistinctPinned, maxPinnedLines)
	}
	return nil
}

// checkList validates a pin that has a list in place of patterns.
func (p Pin) checkList() error {
	switch {
	case p.Repo != "" || p.Tag != "":
		return oci.ErrUnsupported.Because("a pin has a list of images or patterns, not both")
	case p.List == "" || len(p.List) > maxImageListNameSize || strings.ContainsFunc(p.List, func(r rune) bool { return !textfile.IsPrint(r) }):
		return oci.ErrUnsupported.Because("a list of images needs a printable name of 1 to %d bytes", maxImageListNameSize)
	}
	return p.Names.Check()
}
