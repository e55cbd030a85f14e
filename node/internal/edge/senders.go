package edge

import (
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// Every mesh can export bundles, so a mesh may hear from many senders. Each has its own series of lists, and none of them
// moves the tags of a site's centre.

var errPinnedByCentre = waitError{message: "it is pinned for this site, so only its centre can move it; the image was stored for that"}

// parseMeshID returns the ID of the mesh in a sitelist.List.Centre.
func parseMeshID(centre string) string {
	id, _, _ := strings.Cut(centre, "/")
	return id
}

// isSameSender reports whether list comes from the mesh that the scope follows. A mesh that was restored from a backup has
// another ID, but remembers the runs of the original.
func (s *scope) isSameSender(list sitelist.List) bool {
	isKnownRun := func(run sitelist.Run) bool {
		return slices.ContainsFunc(s.Lineage, func(known sitelist.Run) bool { return known.ID == run.ID })
	}
	return parseMeshID(list.Centre) == parseMeshID(s.Centre) || slices.ContainsFunc(list.Lineage, isKnownRun)
}

// FindScope returns the ApplyOptions.Scope for a list that its sender has selected by patterns.
// It reads this node's replica.
func (a *Applier) FindScope(patterns string, list sitelist.List) (string, error) {
	view, err := a.cfg.Ledger.load()
	if err != nil {
		return "", err
	}

	for _, name := range slices.Sorted(maps.Keys(view.Scopes)) {
		hasPatterns := name == patterns || strings.HasPrefix(name, patterns+" from ") // stored scopes may name no sender
		if hasPatterns && view.Scopes[name].isSameSender(list) {
			return name, nil
		}
	}
	return patterns + " from " + parseMeshID(list.Centre), nil
}

// releaseOtherSendersTags lets the scope forget the tags that a held list of another sender has added to it. They stay, as
// if a client had pushed them. Only version 0.10.0 and earlier ones have stored such a list.
func (l *ledger) releaseOtherSendersTags(scopeName string, next sitelist.List) {
	s := l.Scopes[scopeName]
	if scopeName == "" || s.isSameSender(s.List) || !s.isSameSender(next) {
		return
	}

	for _, image := range s.List.Images {
		_, isStillListed := next.Find(image.Name())
		if t := l.Tags[image.Name().String()]; t != nil && t.Scope == scopeName && !isStillListed {
			delete(l.Tags, image.Name().String())
		}
	}
}

// omitTagsOfCentre returns a list without the tags that only the site's centre may move, and without those that
// switch together with one of them. unset has the omitted entries that the site does not serve.
func (a *Applier) omitTagsOfCentre(list sitelist.List, opts ApplyOptions) (_ sitelist.List, unset []IncompleteTag, _ error) {
	if opts.Scope == "" || a.cfg.CheckFromCentre == nil {
		return list, nil, nil
	}
	view, err := a.cfg.Ledger.load()
	if err != nil {
		return list, nil, err
	}
	own := view.Scopes[""]
	if own == nil || own.isSameSender(list) {
		return list, nil, nil
	}

	isOfCentre := func(image sitelist.Image) bool {
		_, isListed := own.List.Find(image.Name())
		t := view.Tags[image.Name().String()]
		return (isListed || (t != nil && t.Scope == "")) && a.cfg.CheckFromCentre(image.Repo) == nil
	}
	isServed := func(image sitelist.Image) bool { return a.readServed(image).Digest == image.Digest }
	stoppedBy := map[string]sitelist.Name{} // by group
	for _, image := range list.Images {
		if isOfCentre(image) && !isServed(image) {
			stoppedBy[groupKey(image)] = image.Name()
		}
	}

	var kept []sitelist.Image
	for _, image := range list.Images {
		mate, isStopped := stoppedBy[groupKey(image)]
		switch {
		case !isOfCentre(image) && (!isStopped || isServed(image)):
			kept = append(kept, image)
		case isServed(image), image.IsBlocked():
		case isOfCentre(image):
			unset = append(unset, describeIncomplete(image, 0, errPinnedByCentre))
		default:
			unset = append(unset, describeIncomplete(image, 0, waitError{message: "it switches atomically with " + mate.String()}))
		}
	}
	list.Images = kept
	return list, unset, nil
}

// isOutrankedByCentre reports whether list is a further one of the centre that the site polls, and other is the scope of
// another sender.
func (l *ledger) isOutrankedByCentre(other *scope, list sitelist.List, opts ApplyOptions) bool {
	own := l.Scopes[opts.Scope]
	isFollowed := own.List.Hash != "" && own.Centre == list.Centre && own.Hold != holdCentre
	return opts.Scope == "" && !opts.Offline && isFollowed && !other.isSameSender(list)
}

// takeTagsFromOtherSenders removes the entries that the site's polled list names from the lists of other senders. They
// would keep such a tag after its pin is gone, and a repeated import would move it.
func (l *ledger) takeTagsFromOtherSenders(opts ApplyOptions) {
	own := l.Scopes[opts.Scope]
	isPinned := func(image sitelist.Image) bool {
		_, isListed := own.List.Find(image.Name())
		return isListed
	}

	for _, other := range l.Scopes {
		if other != own && l.isOutrankedByCentre(other, own.List, opts) {
			other.List.Images = slices.DeleteFunc(other.List.Images, isPinned)
		}
	}
}
