package deletion

import (
	"cmp"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TagViewer reads one state of the tags and manifests. metadata.Catalog implements it.
type TagViewer interface {
	ViewTags(fn func(*metadata.TagView) error) error
}

// Source gives all deleters of a node the same Protection. It is safe for concurrent use.
type Source struct {
	catalog TagViewer
	store   settings.Store
	build   func(settings.Reader) (Protection, error)
	cache   settings.Cache[Protection]
}

// NewSource returns a Source that calls build once for each state of the settings in store.
func NewSource(catalog TagViewer, store settings.Store, build func(settings.Reader) (Protection, error)) *Source {
	return &Source{catalog: catalog, store: store, build: build}
}

// Load returns the Protection of this node's replica. The caller may replace its fields, but shares their contents.
func (s *Source) Load() (Protection, error) {
	return s.cache.Get(s.store.Version, func() (Protection, error) { return s.build(s.store) })
}

// FindTagReason returns why a tag must stay although its origin has dropped it, or the zero Finding. own is the reason
// that the caller itself gives, and which therefore does not count: Synced for a sync, and Listed for a site list. Nor do
// pins of whole repositories count, which hold whatever the origin has.
func (s *Source) FindTagReason(repo, tag string, own Reason) (found Finding, err error) {
	err = s.askKeeper(repo, own, func(k *Keeper) error {
		found = k.FindTagReason(tag, Criteria{IgnoresRepositoryPins: true})
		return nil
	})
	return found, err
}

// FindImageReasons is FindTagReason for the manifest d. Pulls count if they came after usedAfter, unless that is zero.
func (s *Source) FindImageReasons(repo string, d digest.Digest, own Reason, usedAfter time.Time) (found []Finding, err error) {
	err = s.askKeeper(repo, own, func(k *Keeper) (err error) {
		found, err = k.FindReasons(d, Criteria{UsedAfter: usedAfter, Day: 24 * time.Hour, IgnoresRepositoryPins: true})
		return err
	})
	return found, err
}

// FindAttachmentReason returns why an attachment tag of subject must stay although its origin has dropped it: the origin
// has dropped the image too, and that stays. If isAtOrigin holds for a tag of the image, the origin has removed only the
// attachment, as it does to revoke a signature, and there is no reason.
func (s *Source) FindAttachmentReason(
	repo string, subject digest.Digest, own Reason, isAtOrigin func(tag string) bool,
) (found Finding, err error) {
	err = s.askKeeper(repo, own, func(k *Keeper) error {
		isRevoked := false
		_, err := k.visitOwners(subject, func(_ digest.Digest, _ metadata.Holders, ownTags []metadata.TagDetails) error {
			isRevoked = isRevoked || slices.ContainsFunc(ownTags, func(tag metadata.TagDetails) bool { return isAtOrigin(tag.Name) })
			return nil
		})
		if err != nil || isRevoked {
			return err
		}
		reasons, err := k.FindReasons(subject, Criteria{IgnoresRepositoryPins: true})
		if i := slices.IndexFunc(reasons, Finding.IsBinding); i >= 0 {
			found = reasons[i]
			found.Of = cmp.Or(found.Of, subject)
		}
		return err
	})
	return found, err
}

// askKeeper calls ask with the current Keeper of repo, for which the reason own does not count.
func (s *Source) askKeeper(repo string, own Reason, ask func(*Keeper) error) error {
	p, err := s.Load()
	if err != nil {
		return err
	}
	p.ignoresEarlierTags = own != "" // their origin has withdrawn them
	switch own {
	case Synced:
		p.IsSynced = nil
	case Listed:
		p.IsListed = nil
		p.IsListedImage = nil
		p.ignoresPrevious = true // the site's ledger keeps the previous images of listed tags while there is room
	}
	return s.catalog.ViewTags(func(view *metadata.TagView) error {
		keeper, err := p.NewKeeper(view, repo)
		if err != nil {
			return err
		}
		return ask(keeper)
	})
}
