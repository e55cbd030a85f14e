package deletion

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// maxImagesPerSearch limits the manifests that are visited for one answer. At the limit, the manifest stays.
const maxImagesPerSearch = 1000

// maxNamedTags limits the tags that one reason or refusal names.
const maxNamedTags = 8

// Pin is a pin of a zone or of sites, as far as it decides what stays.
type Pin struct {
	Holder            string // such as "zone berlin"
	SelectsRepository func(name []string) bool
	// SelectTags returns a filter for the tags of repo that the pin selects.
	SelectTags    func(view *metadata.TagView, repo string) (func(tag string) bool, error)
	NamesTags     bool // otherwise it is a pin of whole repositories
	HoldsUntagged bool
	IsForSites    bool
	// ListEarlierTags returns the further tags and digests of repo that the pin would select within n recalls, with their images.
	// It may be nil.
	ListEarlierTags func(view *metadata.TagView, repo string, n int) (map[string]digest.Digest, error)
	// HoldsDigest reports whether the pin names an image by its digest. It may be nil.
	HoldsDigest func(repo string, d digest.Digest) bool
	// ignoresMoves reports whether the pin names the tag only together with a digest. It may be nil.
	ignoresMoves func(repo, tag string) bool
}

// WithPinnedImages returns p with a pin of single images. id tells the pin from all others.
func (p Protection) WithPinnedImages(id, holder string, names []admin.ImageName) Protection {
	references := map[string][]string{} // tags and digests, by repository
	for _, name := range names {
		references[name.Repo] = append(references[name.Repo], name.Tag, name.Digest.String())
	}
	p.Basis = append(p.Basis, fmt.Sprint(id, names))
	p.Pins = append(p.Pins, Pin{
		Holder: holder, NamesTags: true,
		SelectsRepository: func(name []string) bool { return references[strings.Join(name, "/")] != nil },
		SelectTags: func(_ *metadata.TagView, repo string) (func(string) bool, error) {
			return func(tag string) bool { return slices.Contains(references[repo], tag) }, nil
		},
		ignoresMoves: func(repo, tag string) bool { return !slices.Contains(names, admin.ImageName{Repo: repo, Tag: tag}) },
		HoldsDigest:  func(repo string, d digest.Digest) bool { return slices.Contains(references[repo], d.String()) },
	})
	return p
}

// Finding is one reason for which an image must stay.
type Finding struct {
	Reason Reason
	Detail string        // completes the reason, such as the tag or the day; may be empty
	Of     digest.Digest // the image that has the reason, if the manifest is only a part of it
}

// String returns the finding in words for people.
func (f Finding) String() string {
	text := strings.TrimSpace(string(f.Reason) + " " + f.Detail)
	if f.Of != "" {
		return "part of " + admin.ShortDigest(f.Of) + " (" + text + ")"
	}
	return text
}

// IsUse reports whether the reason is a pull, or that one cannot be ruled out.
func (f Finding) IsUse() bool { return f.Reason == Pulled || f.Reason == MaybePulled }

// IsBinding reports whether the reason holds also when a disk is full, or the image's origin drops its tags.
func (f Finding) IsBinding() bool { return f.Reason != Tagged && !f.IsUse() }

// Criteria says which of the weaker reasons count.
type Criteria struct {
	// UsedAfter is the time after which a pull is a reason. With the zero time, none is.
	UsedAfter time.Time
	// Day is the period within which only the first pull is recorded.
	Day                   time.Duration
	IgnoresRepositoryPins bool
}

func (c Criteria) countsPin(pin Pin) bool { return pin.NamesTags || !c.IgnoresRepositoryPins }

// LastUse returns the time from which an image that was set or untagged at since counts as unused, by its pulls
// alone: the end of the day of its last pull, or the time before which its pulls are not known.
func LastUse(use metadata.Use, since time.Time, day time.Duration) (last time.Time) {
	if !use.Pulled.IsZero() {
		last = use.Pulled.Truncate(day).Add(day)
	}
	if !since.After(use.KnownSince) && last.Before(use.KnownSince) {
		return use.KnownSince
	}
	return last
}

// Keeper says why the tags and images of one repository must stay. Everything that deletes without being
// asked to, asks a Keeper first.
type Keeper struct {
	protection Protection
	view       *metadata.TagView
	repo       string
	pins       []repositoryPin
	// previousImages caches loadPreviousImages, by depth.
	previousImages map[int]map[digest.Digest][]string
}

type repositoryPin struct {
	Pin
	selectsTag   func(tag string) bool
	keptReleases int
	earlierTags  map[string]digest.Digest
}

// NewKeeper returns the Keeper of repo. Only its FindTagReason outlasts the view.
func (p Protection) NewKeeper(view *metadata.TagView, repo string) (*Keeper, error) {
	k := &Keeper{protection: p, view: view, repo: repo, previousImages: map[int]map[digest.Digest][]string{}}
	name := oci.Components(repo)
	for _, pin := range p.Pins {
		if !pin.SelectsRepository(name) {
			continue
		}
		resolved, err := k.resolvePin(pin)
		if err != nil {
			return nil, err
		}
		k.pins = append(k.pins, resolved)
	}
	return k, nil
}

func (k *Keeper) resolvePin(pin Pin) (resolved repositoryPin, err error) {
	resolved.Pin = pin
	if resolved.selectsTag, err = pin.SelectTags(k.view, k.repo); err != nil {
		return resolved, err
	}
	resolved.keptReleases, err = k.countKeptReleases(pin)
	if err == nil && pin.ListEarlierTags != nil {
		resolved.earlierTags, err = pin.ListEarlierTags(k.view, k.repo, resolved.keptReleases)
	}
	return resolved, err
}

// FindTagReason returns why a tag must stay whatever its age, or the zero Finding.
func (k *Keeper) FindTagReason(tag string, c Criteria) Finding {
	if reason := k.protection.FindTagReason(k.repo, tag); reason != "" {
		return Finding{Reason: reason}
	}
	pinned := k.findPin(c, func(pin repositoryPin) bool { return pin.selectsTag(tag) })
	return cmp.Or(pinned, k.findRunning(tag), k.findWaiting(tag), k.findEarlierVersion(tag))
}

func (k *Keeper) findRunning(reference string) Finding {
	if k.protection.IsRunning != nil && k.protection.IsRunning(k.repo, reference) {
		return Finding{Reason: Running, Detail: "by a cluster"}
	}
	return Finding{}
}

func (k *Keeper) findWaiting(reference string) Finding {
	if k.protection.IsWaiting != nil && k.protection.IsWaiting(k.repo, reference) {
		return Finding{Reason: Waiting}
	}
	return Finding{}
}

func (k *Keeper) findPin(c Criteria, selects func(repositoryPin) bool) Finding {
	for _, pin := range k.pins {
		if c.countsPin(pin.Pin) && selects(pin) {
			return Finding{Reason: Pinned, Detail: "for " + pin.Holder}
		}
	}
	return Finding{}
}

// holdsDigest reports whether a pin or a machine names the manifest d by its digest.
func (k *Keeper) holdsDigest(d digest.Digest) bool {
	isPinned := slices.ContainsFunc(k.pins, func(pin repositoryPin) bool { return pin.HoldsDigest != nil && pin.HoldsDigest(k.repo, d) })
	return isPinned || cmp.Or(k.findRunning(d.String()), k.findWaiting(d.String()), k.findEarlierVersion(d.String())).Reason != ""
}

// FindReasons returns why the manifest d must stay: its own reasons, and then those of the images of which it is
// a platform or an attachment. It returns none for a manifest that does not exist.
func (k *Keeper) FindReasons(d digest.Digest, c Criteria) (all []Finding, _ error) {
	isWhole, err := k.visitOwners(d, func(image digest.Digest, m metadata.Holders, ownTags []metadata.TagDetails) error {
		own, err := k.findOwnReasons(image, m, ownTags, c)
		for _, f := range own {
			if image != d {
				f.Of = image
			}
			all = append(all, f)
		}
		return err
	})
	if !isWhole && err == nil {
		all = append(all, Finding{Reason: TooManyOwners})
	}
	return all, err
}

// IsPartOf reports whether the manifest d is image, or one of its platforms or attachments.
func (k *Keeper) IsPartOf(d, image digest.Digest) (isPart bool, _ error) {
	isWhole, err := k.visitOwners(d, func(owner digest.Digest, _ metadata.Holders, _ []metadata.TagDetails) error {
		isPart = isPart || owner == image
		return nil
	})
	return isPart || !isWhole, err
}

// visitOwners calls visit for d, and for each stored manifest of which it is a platform or an attachment. ownTags
// are the tags that do not attach the manifest to a stored image. isWhole is false at maxImagesPerSearch.
func (k *Keeper) visitOwners(d digest.Digest, visit func(d digest.Digest, m metadata.Holders, ownTags []metadata.TagDetails) error) (isWhole bool, _ error) {
	isSeen := map[digest.Digest]bool{"": true} // "" stands for no subject
	for queue := []digest.Digest{d}; len(queue) > 0; queue = queue[1:] {
		d = queue[0]
		if isSeen[d] {
			continue
		}
		isSeen[d] = true
		if len(isSeen) > maxImagesPerSearch {
			return false, nil
		}
		m, err := k.view.Holders(k.repo, d)
		if errors.Is(err, oci.ErrManifestUnknown) {
			continue
		} else if err != nil {
			return false, err
		}
		var ownTags []metadata.TagDetails
		for _, tag := range m.Tags {
			subject := oci.SubjectOfTag(tag.Name, d)
			if isAttached, err := k.view.HasManifest(k.repo, subject); err != nil {
				return false, err
			} else if isAttached {
				queue = append(queue, subject)
			} else {
				ownTags = append(ownTags, tag)
			}
		}
		if err := visit(d, m, ownTags); err != nil {
			return false, err
		}
		queue = append(append(queue, m.Subject), m.Parents...)
	}
	return true, nil
}

// findOwnReasons returns the reasons of the manifest d itself, strongest first.
func (k *Keeper) findOwnReasons(d digest.Digest, m metadata.Holders, ownTags []metadata.TagDetails, c Criteria) (own []Finding, _ error) {
	add := func(f Finding) {
		if f.Reason != "" && !slices.Contains(own, f) {
			own = append(own, f)
		}
	}
	for _, tag := range m.Tags {
		add(Finding{Reason: k.protection.FindTagReason(k.repo, tag.Name)})
	}
	add(Finding{Reason: k.protection.findImageReason(k.repo, d)})
	var names []string
	since := m.UntaggedSince
	for _, tag := range ownTags {
		add(k.findPin(c, func(pin repositoryPin) bool { return pin.selectsTag(tag.Name) }))
		add(k.findRunning(tag.Name))
		add(k.findWaiting(tag.Name))
		add(k.findEarlierVersion(tag.Name))
		names = append(names, tag.Name)
		if tag.Set.After(since) {
			since = tag.Set
		}
	}
	add(k.findPin(c, func(pin repositoryPin) bool {
		return pin.HoldsUntagged || (pin.HoldsDigest != nil && pin.HoldsDigest(k.repo, d))
	}))
	add(k.findRunning(d.String()))
	add(k.findWaiting(d.String()))
	if k.protection.IsAtSite != nil && k.protection.IsAtSite(k.repo, d, m.UntaggedSince) {
		add(Finding{Reason: AtSite})
	}
	previous, err := k.findPrevious(d, c)
	if err != nil {
		return nil, err
	}
	add(previous)
	add(k.findEarlierVersion(d.String()))
	if len(names) > 0 {
		add(Finding{Reason: Tagged, Detail: admin.AbbreviateNames(names, maxNamedTags)})
	}
	use, err := k.findUse(d, since, c)
	add(use)
	if err != nil || m.Subject != "" {
		return own, err
	}
	elsewhere, err := k.findSubjectElsewhere(d)
	add(elsewhere)
	return own, err
}

// findUse returns the reason that the pulls of d give, if any. since is when it was last tagged, or lost its tags.
func (k *Keeper) findUse(d digest.Digest, since time.Time, c Criteria) (Finding, error) {
	if c.UsedAfter.IsZero() {
		return Finding{}, nil
	}
	use, err := k.view.Use(k.repo, d)
	switch last := LastUse(use, since, c.Day); {
	case err != nil || !last.After(c.UsedAfter):
		return Finding{}, err
	case last.Equal(use.KnownSince):
		return Finding{Reason: MaybePulled, Detail: last.UTC().Format(time.DateOnly)}, nil
	}
	return Finding{Reason: Pulled, Detail: "on " + use.Pulled.UTC().Format(time.DateOnly)}, nil
}

// findSubjectElsewhere returns a reason if d refers to an image in another repository that does not have d too.
// cosign stores signatures so if it is given a repository for them.
func (k *Keeper) findSubjectElsewhere(d digest.Digest) (Finding, error) {
	subject, err := k.view.DeclaredSubject(k.repo, d)
	if err != nil || subject == "" {
		return Finding{}, err
	}
	repos, err := k.view.RepositoriesOf(subject)
	for _, repo := range repos {
		if hasCopy, err := k.view.HasManifest(repo, d); err != nil || !hasCopy {
			return Finding{Reason: AttachedElsewhere}, err
		}
	}
	return Finding{}, err
}
