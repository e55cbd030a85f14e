package sitelist

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Format is the version of the list that this package reads and writes.
const Format = 1

// Limits of a list. A centre whose pins exceed them answers with an error, never with a shorter list.
const (
	MaxImages    = 10_000
	MaxGroupSize = 256 // tags that one Raft operation sets
	MaxPlatforms = 20  // of one image
	MaxListBytes = 16 << 20

	maxIDLength = 128 // of a centre, a group or an instance
	hashBytes   = 16  // a site sends a hash with every poll, so it is kept short
)

// List names the images that a site must hold. If Base is set, it is only the difference from an earlier list;
// see Patch.
type List struct {
	Format int `json:"format"`
	// Centre is MESH-ID/EPOCH. It changes when the centre is restored or recovered; see also Trunk.
	Centre string `json:"centre"`
	// Index orders the lists of one Centre. A lower index comes from a lagging node.
	Index   uint64  `json:"index"`
	Lineage Lineage `json:"lineage,omitempty"`
	Grace   *Grace  `json:"grace,omitempty"`
	// Serial, in a bundle for a site, tells the centre which export this is. The site's receipt repeats
	// it, because a hash returns with each rollback.
	Serial string `json:"serial,omitempty"`
	// Hash is ComputeHash of the whole list, also in a difference.
	Hash     string   `json:"hash"`
	Base     string   `json:"base,omitempty"` // hash of the list that a difference applies to
	Settings Settings `json:"settings,omitzero"`
	// Images is sorted by repository and tag. A difference has only the new and changed ones.
	Images  []Image `json:"images"`
	Removed []Name  `json:"removed,omitempty"` // only in a difference
	// Waits is sorted by repository. It is whole also in a difference; see HashLinkRules.
	Waits []UnmeteredWait `json:"waits,omitempty"`
	// Manifests has some of those that the new images need, and only in a difference.
	Manifests []Manifest `json:"manifests,omitempty"`
	// Directives is nil in the answer to a site that has them already. A stored list may have none.
	Directives *Directives `json:"directives,omitempty"`
}

// Name identifies an entry of a list.
type Name struct {
	Repo string `json:"repo"`
	Tag  string `json:"tag"`
}

// String returns REPO:TAG.
func (n Name) String() string { return n.Repo + ":" + n.Tag }

// Compare orders names by repository, then by tag.
func (n Name) Compare(other Name) int {
	return cmp.Or(strings.Compare(n.Repo, other.Repo), strings.Compare(n.Tag, other.Tag))
}

// Image is one tag of a list. A tag that attaches something to a listed image, such as
// sha256-HEX.sig, is an entry of its own, without platforms and without a group.
type Image struct {
	Repo   string        `json:"repo"`
	Tag    string        `json:"tag"`
	Digest digest.Digest `json:"digest"`
	// Referrers is a hash of everything that is attached to the image or to its children, as a
	// referrer or by a tag, and of the optional parts that the centre lacks. It is empty if there is neither.
	// See Mark for its other values.
	Referrers string `json:"referrers,omitempty"`
	// Platforms limits which children of an index the site holds. Empty means all.
	Platforms []string `json:"platforms,omitempty"`
	// Group is equal for the tags that must switch together, and empty for a tag that switches alone.
	Group string `json:"group,omitempty"`
	// Attachments, unless empty, are the kinds of attachment that the site holds, and Selected has the sorted
	// ReferrerID of each such referrer. Referrers changes with both. See Report.Selective.
	Attachments []string `json:"attachments,omitempty"`
	Selected    []string `json:"selected,omitempty"`
	// FallbackTime is zero unless a block has brought the entry back. It is then when the centre set the tag, in Unix
	// milliseconds, or 1 for an image that is pinned by digest. The list's hash omits it.
	FallbackTime int64 `json:"fallbackTime,omitempty"`
	// IsNamed says of a blocked entry that a pin names its tag or digest, so that no other tag can stand in for it.
	// The list's hash omits it too.
	IsNamed bool `json:"named,omitempty"`
}

// ReferrerID abbreviates a digest for Image.Selected. A collision only makes a site copy one more referrer.
func ReferrerID(d digest.Digest) string {
	_, encoded, _ := strings.Cut(string(d), ":")
	return encoded[:min(len(encoded), 12)]
}

// SelectsReferrer reports whether the site must hold d, which refers to the image or to a part of it.
func (i Image) SelectsReferrer(d digest.Digest) bool {
	_, isSelected := slices.BinarySearch(i.Selected, ReferrerID(d))
	return isSelected || len(i.Attachments) == 0
}

// DigestTag returns the tag under which a list has an image that is pinned by digest, so that sites of every
// version hold it. Plain sha256-HEX would collide with the referrers tag.
func DigestTag(d digest.Digest) string { return "pinned-" + oci.ReferrersTag(d) }

// Name returns the image's repository and tag.
func (i Image) Name() Name { return Name{Repo: i.Repo, Tag: i.Tag} }

// ParsePlatforms returns the platforms of an entry that List.Check has validated.
func (i Image) ParsePlatforms() (platforms []v1.Platform) {
	for _, text := range i.Platforms {
		p, _ := oci.ParsePlatform(text)
		platforms = append(platforms, p)
	}
	return platforms
}

// Equal reports whether all fields are equal. Referrers stands for Attachments and Selected.
func (i Image) Equal(other Image) bool {
	return i.Name() == other.Name() && i.Digest == other.Digest && i.Referrers == other.Referrers &&
		i.Group == other.Group && i.FallbackTime == other.FallbackTime && i.IsNamed == other.IsNamed && slices.Equal(i.Platforms, other.Platforms)
}

// SortImages puts images into the order of a list.
func SortImages(images []Image) {
	slices.SortFunc(images, func(a, b Image) int { return a.Name().Compare(b.Name()) })
}

// Find returns the entry with the given name. The list must be sorted.
func (l List) Find(name Name) (Image, bool) {
	i, found := slices.BinarySearchFunc(l.Images, name, func(image Image, name Name) int { return image.Name().Compare(name) })
	if !found {
		return Image{}, false
	}
	return l.Images[i], true
}

// ComputeHash returns the hash of a whole list's images and settings. It does not cover Centre and
// Index, so a change that does not concern a site leaves the hash of its list as it is. It covers
// only the fields of Format 1, so that a reader that ignores newer fields gets the same result.
func (l List) ComputeHash() string { return CombineHash(HashImages(l.Images), l.Settings) }

// CombineHash returns the hash of a list from its settings and the result of HashImages.
func CombineHash(imagesHash string, s Settings) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %d %d %d %q %q",
		imagesHash, s.Window, s.TimeZone, s.Rate, s.Budget, int64(s.Every), s.Resume.Centre, s.Resume.Hash))
	return hex.EncodeToString(sum[:hashBytes])
}

// HashImages returns the hash of a list's images alone. Their order does not matter.
func HashImages(images []Image) string {
	images = slices.Clone(images)
	SortImages(images)
	h := sha256.New()
	for _, i := range images {
		fmt.Fprintf(h, "%q %q %q %q %q %q\n", i.Repo, i.Tag, string(i.Digest), i.Referrers, strings.Join(i.Platforms, ","), i.Group)
	}
	return hex.EncodeToString(h.Sum(nil)[:hashBytes])
}

// IsHash reports whether text has the form of a list's hash.
func IsHash(text string) bool { return isHex(text, hashBytes) }

// IsCentreResumed reports whether an administrator has told the site to follow this list's centre,
// although it differs from the centre of the site's earlier lists.
func (l List) IsCentreResumed() bool { return l.Centre != "" && l.Settings.Resume.Centre == l.Centre }

// IsContentResumed reports whether an administrator has approved exactly this list's images,
// however many tags they drop.
func (l List) IsContentResumed() bool {
	return l.IsCentreResumed() && l.Settings.Resume.Hash == HashImages(l.Images)
}

// Decode reads and validates a list or a difference of at most MaxListBytes.
func Decode(r io.Reader) (List, error) {
	body, err := io.ReadAll(io.LimitReader(r, MaxListBytes+1))
	if err != nil {
		return List{}, fmt.Errorf("reading the site list: %w", err)
	}
	if len(body) > MaxListBytes {
		return List{}, fmt.Errorf("the site list is larger than %d MiB", MaxListBytes>>20)
	}
	// Entries without a size count them first: a body of "{}," would otherwise take forty times its size.
	var outline struct {
		Format                            int
		Images, Removed, Manifests, Waits []struct{}
		Directives                        struct {
			Blocks []struct{}
			Lifted []string
		}
	}
	if err := json.Unmarshal(body, &outline); err != nil {
		return List{}, fmt.Errorf("the site list is not valid JSON: %w", err)
	}
	if err := checkFormatAndLimits(outline.Format, max(len(outline.Images), len(outline.Waits)), len(outline.Removed), len(outline.Manifests)); err != nil {
		return List{}, err
	}
	if max(len(outline.Directives.Blocks), len(outline.Directives.Lifted)) > maxBlockedDigests {
		return List{}, fmt.Errorf("the site list has more than %d blocks", maxBlockedDigests)
	}
	var l List
	if err := json.Unmarshal(body, &l); err != nil {
		return List{}, fmt.Errorf("the site list is not valid JSON: %w", err)
	}
	if err := l.Check(); err != nil {
		return List{}, err
	}
	return l, nil
}

func checkFormatAndLimits(format, images, removed, manifests int) error {
	if format != Format {
		return fmt.Errorf("the site list has format %d, and this version of flotilla reads format %d", format, Format)
	}
	if n := max(images, removed); n > MaxImages {
		return fmt.Errorf("the site list has %d tags, more than the limit of %d", n, MaxImages)
	}
	if manifests > MaxManifests {
		return fmt.Errorf("the site list has %d manifests, more than the limit of %d", manifests, MaxManifests)
	}
	return nil
}

// Check validates a list or a difference. For a whole list it also verifies the hash.
func (l List) Check() error {
	if err := checkFormatAndLimits(l.Format, len(l.Images), len(l.Removed), len(l.Manifests)); err != nil {
		return err
	}
	switch {
	case l.Centre == "" || !isID(l.Centre):
		return fmt.Errorf("the site list has the invalid centre %.80q", l.Centre)
	case !IsHash(l.Hash) || (l.Base != "" && !IsHash(l.Base)):
		return fmt.Errorf("the site list has an invalid hash %.80q or base %.80q", l.Hash, l.Base)
	case len(l.Lineage) > MaxRuns:
		return fmt.Errorf("the site list names more than %d runs of its centre", MaxRuns)
	case l.Base == "" && len(l.Removed) > 0:
		return fmt.Errorf("the site list removes %d tags but has no base", len(l.Removed))
	case l.Base == "" && len(l.Manifests) > 0:
		return fmt.Errorf("the site list has %d manifests but no base", len(l.Manifests))
	}
	if err := cmp.Or(l.Settings.Check(), l.Directed().check(), checkImages(l.Images), checkNames(l.Removed), checkWaits(l.Waits)); err != nil {
		return fmt.Errorf("the site list is invalid: %w", err)
	}
	if l.Base == "" && l.ComputeHash() != l.Hash {
		return fmt.Errorf("the content of the site list does not match its hash %s", l.Hash)
	}
	return nil
}

func checkNames(names []Name) error {
	for _, name := range names {
		if err := name.check(); err != nil {
			return err
		}
	}
	return nil
}

func (n Name) check() error { return cmp.Or(oci.CheckName(n.Repo), oci.CheckTag(n.Tag)) }

func checkImages(images []Image) error {
	groupSizes := map[string]int{}
	for i, image := range images {
		if err := image.check(); err != nil {
			return err
		}
		if i > 0 && images[i-1].Name().Compare(image.Name()) >= 0 {
			return fmt.Errorf("%s is listed twice or out of order", image.Name())
		}
		groupSizes[image.Group]++
		if image.Group != "" && groupSizes[image.Group] > MaxGroupSize {
			return fmt.Errorf("more than %d tags switch together with %s", MaxGroupSize, image.Name())
		}
	}
	return nil
}

func (i Image) check() error {
	if err := i.Name().check(); err != nil {
		return err
	}
	if _, err := oci.ParseDigest(string(i.Digest)); err != nil {
		return fmt.Errorf("%s: %w", i.Name(), err)
	}
	if !isID(i.Referrers) || !isID(i.Group) {
		return fmt.Errorf("%s has an invalid group or hash of referrers", i.Name())
	}
	if !isID(strings.Join(i.Attachments, ",")) || !slices.IsSorted(i.Selected) {
		return fmt.Errorf("%s has an invalid selection of attachments", i.Name())
	}
	if len(i.Platforms) > MaxPlatforms {
		return fmt.Errorf("%s has more than %d platforms", i.Name(), MaxPlatforms)
	}
	for _, platform := range i.Platforms {
		if _, ok := oci.ParsePlatform(platform); !ok {
			return fmt.Errorf("%s has the invalid platform %.80q", i.Name(), platform)
		}
	}
	return nil
}

// isID reports whether text is short and consists of visible ASCII characters. It may be empty.
func isID(text string) bool {
	return len(text) <= maxIDLength && !strings.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' })
}

// isHex reports whether text is n bytes in lower-case hexadecimal.
func isHex(text string, n int) bool {
	return len(text) == 2*n && strings.Trim(text, "0123456789abcdef") == ""
}
