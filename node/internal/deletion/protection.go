package deletion

import (
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/block"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// TagFilter reports whether a tag has some property.
type TagFilter = func(repo, tag string) bool

// Reason is why a tag or an image must stay, in words for people, or "" if it may go.
type Reason string

// The reasons, strongest first.
const (
	Immutable      Reason = "immutable"
	Listed         Reason = "pinned for this site by its centre"
	Synced         Reason = "copied from its upstream by a sync"
	Pinned         Reason = "pinned"
	Running        Reason = "in use"
	Waiting        Reason = "needed by a tag that waits for its minimum age"
	AtSite         Reason = "served at a site"
	Previous       Reason = "previous image of the pinned tag"
	EarlierVersion Reason = "earlier version for a rollback at"
	// OlderRelease replaces Previous in explanations, for an image that is more than one rollback away.
	OlderRelease Reason = "earlier release of the pinned tag"
	Tagged       Reason = "tagged"
	Pulled       Reason = "pulled"
	// MaybePulled is the reason of an image whose recent pulls are not known.
	MaybePulled Reason = "pulls are recorded only since"
	// AttachedElsewhere is the reason of a referrer whose subject is in another repository.
	AttachedElsewhere Reason = "attached to an image of another repository"
	TooManyOwners     Reason = "part of very many images"
)

// Protection tells what one deleter must leave alone, as of one state of the settings. A nil function
// protects nothing. The functions run inside a metadata.TagView, so they must not call the Catalog.
type Protection struct {
	IsImmutable TagFilter
	// IsSynced reports whether a sync would copy the tag from its upstream again.
	IsSynced TagFilter
	// IsMirrored reports whether repo has an upstream. Only retention asks, and requires it.
	IsMirrored func(repo string) bool

	// IsListed reports whether a site list manages the tag.
	IsListed TagFilter
	// IsListedImage reports whether a site list needs the manifest, even if no tag names it.
	IsListedImage func(repo string, d digest.Digest) bool
	// HasListed is false if neither IsListed nor IsListedImage holds for anything in repo.
	HasListed func(repo string) bool
	// ListedAdvice tells a refused client how to get rid of a listed image.
	ListedAdvice string

	// Pins, IsRunning, IsWaiting and IsAtSite count only for a Keeper: they stop housekeeping, and no deletion by name.
	Pins []Pin
	// SitePins tell which tags a recall returns together, and so which earlier images it needs.
	SitePins           []recall.SitePin
	keepReleases       int  // see WithKeptReleases
	ignoresPrevious    bool // the reason Previous does not count
	ignoresEarlierTags bool // the reason EarlierVersion counts only for digests
	// IsRunning reports whether a machine has lately run the image with this tag or digest.
	IsRunning func(repo, reference string) bool
	// IsWaiting reports whether a mirrored tag waits for its minimum age, or such a tag needs the image with this digest.
	IsWaiting func(repo, reference string) bool
	// IsAtSite reports whether a site may still serve an image that lost its tags at the given time.
	IsAtSite func(repo string, d digest.Digest, untaggedSince time.Time) bool

	// Blocks keep nothing. They tell which images must not take the place of a good one.
	Blocks block.Set

	// Basis has one line for each setting that the protection rests on. If a line goes, something may have
	// lost its protection.
	Basis []string
}

// FindTagReason returns why a tag must stay.
func (p Protection) FindTagReason(repo, tag string) Reason {
	switch {
	case p.IsImmutable != nil && p.IsImmutable(repo, tag):
		return Immutable
	case p.isListed(repo, tag):
		return Listed
	case p.IsSynced != nil && p.IsSynced(repo, tag):
		return Synced
	}
	return ""
}

// findImageReason returns why a manifest must stay whatever its tags are. Such a manifest is a protected
// root of the graph: it keeps its platforms and attachments.
func (p Protection) findImageReason(repo string, d digest.Digest) Reason {
	if p.IsListedImage != nil && p.IsListedImage(repo, d) {
		return Listed
	}
	return ""
}

func (p Protection) isListed(repo, tag string) bool {
	return p.IsListed != nil && p.IsListed(repo, tag)
}

func (p Protection) hasListed(repo string) bool { return p.HasListed != nil && p.HasListed(repo) }

// checkSteps returns ErrDenied if a step removes a protected tag, or any part of a listed image.
func (p Protection) checkSteps(view *metadata.TagView, steps []step) error {
	for _, s := range steps {
		name := s.repo + "@" + s.manifest.String()
		part := s.manifest
		if s.manifest == "" {
			name = s.repo + ":" + s.tag.Name
			part = oci.AttachedTo(s.tag.Name)
			if reason := p.FindTagReason(s.repo, s.tag.Name); reason == Listed {
				return oci.ErrDenied.Because("%s is %s; %s", name, reason, p.ListedAdvice)
			} else if reason != "" {
				return oci.ErrDenied.Because("tag %s of %s is %s; no changes made", s.tag.Name, s.repo, reason)
			}
		}
		if part != "" && p.hasListed(s.repo) {
			if err := p.checkNotListed(view, s.repo, name, part); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkNotListed returns ErrDenied if one of the manifests is a listed image, or a platform or attachment
// of one. name is the name that the client wants to delete.
func (p Protection) checkNotListed(view *metadata.TagView, repo, name string, manifests ...digest.Digest) error {
	refuse := func(image string) error {
		return oci.ErrDenied.Because("%s is needed for %s, which is %s; %s", name, image, Listed, p.ListedAdvice)
	}
	seen := map[digest.Digest]bool{"": true} // "" stands for no subject
	for queue := slices.Clone(manifests); len(queue) > 0; queue = queue[1:] {
		d := queue[0]
		if seen[d] {
			continue
		}
		seen[d] = true
		m, err := view.Holders(repo, d)
		if errors.Is(err, oci.ErrManifestUnknown) {
			continue
		} else if err != nil {
			return err
		}
		for _, tag := range m.Tags {
			if p.isListed(repo, tag.Name) {
				return refuse(repo + ":" + tag.Name)
			}
			queue = append(queue, oci.AttachedTo(tag.Name))
		}
		if p.findImageReason(repo, d) == Listed {
			return refuse("the image " + d.String())
		}
		queue = append(append(queue, m.Subject), m.Parents...)
	}
	return nil
}
