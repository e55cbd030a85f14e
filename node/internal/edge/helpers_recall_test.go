package edge

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// stateScope is not the empty name, so that a rule fails if it ignores its scope.
const stateScope = "s"

// siteState is a ledger with its list and the mesh's tags, all in memory. The list blocks the images bad and worse.
// The mesh stores all images except absent, partial (which lacks a blob) and hollow (an index without images).
type siteState struct {
	Catalog
	Copier
	applier *Applier
	ledger  *ledger
	scope   *scope
	check   blockCheck
	served  map[sitelist.Name]digest.Digest
}

func digestOf(content string) digest.Digest {
	if content == "" {
		return ""
	}
	return newImage(content).Digest
}

// parseEntry reads REPO:TAG=IMAGE[,OPTION...]. The options g and h are groups, and others are a mark or fallback.
// The tag @ stands for that of a pinned digest.
func parseEntry(word string) (image sitelist.Image, options map[string]string) {
	parts := strings.Split(word, ",")
	name, content, _ := strings.Cut(parts[0], "=")
	image.Digest = digestOf(content)
	name = strings.Replace(expandSignatureTag(name), "@", sitelist.DigestTag(image.Digest), 1)
	image.Repo, image.Tag, _ = strings.Cut(name, ":")
	options = map[string]string{}
	for _, option := range parts[1:] {
		switch option {
		case "g", "h":
			image.Group = option
		case "blocked", "replaced", "retired":
			image.Referrers = option
		case "fallback":
			image.FallbackTime = 1
		default:
			key, value, _ := strings.Cut(option, "=")
			options[key] = value
		}
	}
	return image, options
}

func parseEntries(text string) (images []sitelist.Image) {
	for word := range strings.FieldsSeq(text) {
		image, _ := parseEntry(word)
		images = append(images, image)
	}
	sitelist.SortImages(images)
	return images
}

// newSiteState reads the ledger's tags and the list with parseEntry. A tag's options also set the fields of ownedTag.
func newSiteState(tags, list string) *siteState {
	s := &siteState{scope: &scope{}, served: map[sitelist.Name]digest.Digest{}}
	s.scope.List, _ = parseList("!bad !worse")
	s.scope.List.Images = parseEntries(list)
	s.scope.Centre = s.scope.List.Centre
	s.ledger = &ledger{Scopes: map[string]*scope{stateScope: s.scope}, Tags: map[string]*ownedTag{}}
	s.applier = NewApplier(ApplierConfig{Catalog: s, Mesh: s})
	s.check = s.applier.newScopeCheck(s.scope)
	for word := range strings.FieldsSeq(tags) {
		image, options := parseEntry(word)
		tag := &ownedTag{
			Scope: stateScope, Group: image.Group, IsFallback: image.FallbackTime != 0,
			Current: version{Digest: image.Digest}, Previous: version{Digest: digestOf(options["previous"])},
			Wanted: digestOf(options["wanted"]), Skipped: digestOf(options["skipped"]),
			Followed: recallID{digestOf(options["followed"]), image.GetMark() == sitelist.MarkRetired},
		}
		_, tag.IsWithdrawn = options["withdrawn"]
		if _, isInGrace := options["grace"]; isInGrace {
			tag.GraceBegan = time.Unix(1, 0)
		}
		s.ledger.Tags[image.Name().String()] = tag
		s.served[image.Name()] = image.Digest
	}
	return s
}

func (s *siteState) TagHere(repo, tag string) (metadata.TagDetails, error) {
	return metadata.TagDetails{Digest: s.served[sitelist.Name{Repo: repo, Tag: tag}]}, nil
}

func (*siteState) ManifestHere(string, digest.Digest) (metadata.Manifest, error) {
	return metadata.Manifest{}, oci.ErrManifestUnknown
}

func (*siteState) Diff(_ context.Context, _ string, root digest.Digest, _ []v1.Platform) (diff mirror.ListedDiff, err error) {
	switch root {
	case digestOf("absent"):
		err = oci.ErrManifestUnknown
	case digestOf("partial"):
		diff.Unlinked = make([]oci.Descriptor, 1)
	case digestOf("hollow"):
		diff.Absent = make([]oci.Descriptor, 1)
	}
	return diff, err
}

// newPass returns a pass, and one group for the whole list.
func (s *siteState) newPass() (*pass, *group) {
	g := &group{}
	for _, image := range s.scope.List.Images {
		if image.IsBlocked() {
			g.marked = append(g.marked, image)
		} else {
			g.entries = append(g.entries, &entry{Image: image, group: g})
		}
	}
	return &pass{applier: s.applier, ledger: s.ledger, list: s.scope.List, opts: ApplyOptions{Scope: stateScope}}, g
}

func (s *siteState) listTags(isSelected func(*ownedTag) bool) (names []string) {
	for name, tag := range s.ledger.Tags {
		if isSelected(tag) {
			names = append(names, name)
		}
	}
	return names
}

// stateRow has the arguments of newSiteState, and the sorted words that a rule must return for it.
type stateRow struct{ tags, list, want string }

func runStateRows(t *testing.T, rows map[string]stateRow, decide func(*siteState) []string) {
	t.Parallel()
	for name, row := range rows {
		words := decide(newSiteState(row.tags, row.list))
		slices.Sort(words)
		if got := strings.Join(words, " "); got != row.want {
			t.Errorf("%s: got %q, want %q", name, got, row.want)
		}
	}
}

// fakeBlocks blocks at most one manifest, in the repository a.
type fakeBlocks struct {
	blocked        digest.Digest
	isConfirmed    bool
	relays, probes int
}

func (*fakeBlocks) CountBlocks() int { return 1 }

func (b *fakeBlocks) CheckManifest(repo string, d digest.Digest) error {
	if repo == "a" && d == b.blocked {
		return oci.NewBlockedError(d, "local")
	}
	return nil
}

func (b *fakeBlocks) RelayBlocks(context.Context) { b.relays++ }

func (b *fakeBlocks) AreBlocksConfirmed(context.Context) bool {
	b.probes++
	return b.isConfirmed
}
