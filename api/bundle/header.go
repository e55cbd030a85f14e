package bundle

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Format is the version of the header that this package reads and writes.
const Format = 1

// Limits of a bundle. Its header and manifests are held in memory.
const (
	MaxManifests     = 100_000
	MaxManifestBytes = 128 << 20 // of all manifests together
	MaxBlobs         = 200_000

	maxHeaderBytes = 64 << 20
	maxIndexBytes  = 32 << 20
	maxBlobBytes   = 1 << 44 // keeps the sum of MaxBlobs sizes within an int64
)

// Names of the files of a bundle.
const (
	HeaderFile = "flotilla/bundle.json"
	LayoutFile = "oci-layout"
	IndexFile  = "index.json"

	signatureFile = "flotilla/bundle.sig"
	partsFolder   = "flotilla/parts/"
	layoutContent = `{"imageLayoutVersion":"1.0.0"}`
)

// ContainerdNameAnnotation holds the name, with a host, under which containerd imports an image.
const ContainerdNameAnnotation = "io.containerd.image.name"

// The reasons why an archive cannot be used. Test for them with errors.Is.
var (
	ErrDamaged     = errors.New("the archive is damaged")
	ErrTruncated   = errors.New("the archive is truncated")
	ErrUnsigned    = errors.New("the archive is not a signed bundle")
	ErrNewerFormat = errors.New("the bundle needs a newer version of flotilla")
)

// Header is the signed part of a bundle.
type Header struct {
	Format int `json:"format"`
	// Requires names the features without which a reader must refuse the bundle. Only "deltas" and
	// "deltas-of-tokens" exist.
	Requires []string  `json:"requires,omitempty"`
	Created  time.Time `json:"created"` // only for people; List.Index orders bundles
	Scope    Scope     `json:"scope"`
	// List is whole, so that a site needs no earlier bundle to learn what it must hold.
	List      sitelist.List `json:"list"`
	Referrers []Referrer    `json:"referrers,omitempty"`
	Index     File          `json:"index"`
	Manifests []File        `json:"manifests"`
	Blobs     []File        `json:"blobs"` // in the order of a tar archive
	Deltas    []Delta       `json:"deltas,omitempty"`
	// Omissions say, for people, what the export was asked for and the mesh did not have.
	Omissions []string `json:"omissions,omitempty"`
}

// Scope says what a bundle was exported for: one site, or patterns.
type Scope struct {
	Site      string   `json:"site,omitempty"`
	Repos     []string `json:"repos,omitempty"`
	Tags      []string `json:"tags,omitempty"`
	Platforms []string `json:"platforms,omitempty"`
	// List is the name of a list of images. The last of Repos then stands for that name, and matches nothing: sites
	// tell series of bundles apart by their patterns.
	List string `json:"list,omitempty"`
}

// Referrer is a manifest that is attached to Subject in Repo.
type Referrer struct {
	Repo    string        `json:"repo"`
	Subject digest.Digest `json:"subject"`
	Digest  digest.Digest `json:"digest"`
}

// File describes a file of a bundle.
type File struct {
	Digest    digest.Digest `json:"digest"`
	Size      int64         `json:"size"`
	MediaType string        `json:"mediaType,omitempty"` // only of a manifest
}

// SumSizes returns the total size of files.
func SumSizes(files []File) (total int64) {
	for _, f := range files {
		total += f.Size
	}
	return total
}

// blobPath returns the name of the blob d in an OCI layout. d must be valid.
func blobPath(d digest.Digest) string {
	return "blobs/" + d.Algorithm().String() + "/" + d.Encoded()
}

func partPath(d digest.Digest, n int) string {
	return fmt.Sprintf("%s%s.%d", partsFolder, d.Encoded(), n)
}

func damagedError(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, args...))
}

// decodeHeader parses and validates a header. It checks the format first, because a newer one may
// give other meanings to the remaining fields.
func decodeHeader(body []byte) (h Header, _ error) {
	var version struct {
		Format   int
		Requires [3]string // one more than the known features
	}
	if err := json.Unmarshal(body, &version); err != nil {
		return h, damagedError("%s is not valid: %v", HeaderFile, err)
	}
	if version.Format != Format {
		return h, fmt.Errorf("%w: it has format %d, and this version reads format %d", ErrNewerFormat, version.Format, Format)
	}
	for _, feature := range version.Requires {
		if feature != "" && feature != deltasFeature && feature != tokensFeature {
			return h, fmt.Errorf("%w: it uses the feature %.40q", ErrNewerFormat, feature)
		}
	}
	// Elements without a size are counted first: a list of "{}," would take twenty times its size.
	var outline struct {
		List                                json.RawMessage
		Referrers, Manifests, Blobs, Deltas []struct{}
	}
	if err := json.Unmarshal(body, &outline); err != nil {
		return h, damagedError("%s is not valid: %v", HeaderFile, err)
	}
	if err := checkCounts(len(outline.Manifests), len(outline.Referrers), len(outline.Blobs)); err != nil {
		return h, damagedError("%v", err)
	}
	if len(outline.Deltas) > maxDeltas {
		return h, damagedError("a bundle holds at most %d deltas", maxDeltas)
	}
	if _, err := sitelist.Decode(bytes.NewReader(outline.List)); err != nil {
		return h, damagedError("%v", err)
	}
	if err := json.Unmarshal(body, &h); err != nil {
		return h, damagedError("%s is not valid: %v", HeaderFile, err)
	}
	if err := h.check(); err != nil {
		return h, damagedError("%v", err)
	}
	return h, nil
}

func checkCounts(manifests, referrers, blobs int) error {
	switch {
	case manifests > MaxManifests:
		return fmt.Errorf("a bundle holds at most %d manifests", MaxManifests)
	case referrers > MaxManifests:
		return fmt.Errorf("a bundle holds at most %d referrers", MaxManifests)
	case blobs > MaxBlobs:
		return fmt.Errorf("a bundle holds at most %d blobs", MaxBlobs)
	}
	return nil
}

func (h Header) check() error {
	if len(h.Requires) > 2 || slices.Contains(h.Requires, "") || h.List.Base != "" {
		return errors.New("the header requires an unnamed feature, or its site list is not whole")
	}
	err := cmp.Or(h.List.Check(), h.Scope.Check(), checkFiles("index", []File{h.Index}, maxIndexBytes),
		checkFiles("manifest", h.Manifests, oci.MaxManifest), checkFiles("blob", h.Blobs, maxBlobBytes), h.checkDeltas())
	if err != nil {
		return err
	}
	if SumSizes(h.Manifests) > MaxManifestBytes {
		return fmt.Errorf("the manifests of a bundle take at most %d MiB", MaxManifestBytes>>20)
	}
	return nil
}

func checkFiles(kind string, files []File, maxSize int64) error {
	seen := make(map[digest.Digest]bool, len(files))
	for _, f := range files {
		if _, err := oci.ParseDigest(f.Digest.String()); err != nil {
			return err
		}
		if f.Size < 0 || f.Size > maxSize {
			return fmt.Errorf("the %s %s has %d bytes, and must have 0 to %d", kind, f.Digest, f.Size, maxSize)
		}
		if seen[f.Digest] {
			return fmt.Errorf("the %s %s is listed twice", kind, f.Digest)
		}
		seen[f.Digest] = true
	}
	return nil
}

// maxScopePatterns limits each list of a Scope.
const maxScopePatterns = 100

// Check validates the scope.
func (s Scope) Check() error {
	switch {
	case s.Site != "" && len(s.Repos)+len(s.Tags)+len(s.Platforms) > 0:
		return errors.New("a bundle is for a site or for patterns, not for both")
	case s.Site != "":
		return sitelist.CheckName(s.Site)
	case len(s.Repos) == 0:
		return errors.New("a bundle needs a site or a pattern of repositories")
	case max(len(s.Repos), len(s.Tags), len(s.Platforms)) > maxScopePatterns:
		return fmt.Errorf("a bundle takes at most %d patterns of each kind", maxScopePatterns)
	}
	for _, repo := range s.Repos {
		if _, err := oci.ParsePattern(repo); err != nil {
			return fmt.Errorf("invalid repository pattern %.255q: %w", repo, err)
		}
	}
	for _, tag := range s.Tags {
		if err := oci.CheckTagPattern(tag); err != nil {
			return fmt.Errorf("invalid tag pattern %.128q: %w", tag, err)
		}
	}
	if i := slices.IndexFunc(s.Platforms, func(p string) bool { _, ok := oci.ParsePlatform(p); return !ok }); i >= 0 {
		return fmt.Errorf("invalid platform %.80q: use OS/ARCHITECTURE, such as linux/arm64", s.Platforms[i])
	}
	return nil
}
