package broken

import (
	"fmt"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/recall"
)

// DescribeLiftedRecall returns warnings about the tags for sites that are still where the recall of a removed block has
// moved them. Pushed tags stay and mirrored ones follow their upstream again, so the removal can split a release.
func (s *Service) DescribeLiftedRecall(lifted admin.Block) (warnings []string) {
	staying, following, err := s.listRecalledTags(lifted.Digests())
	if err != nil { // the block is already removed
		return []string{fmt.Sprint("cannot tell which tags its recall has moved back: ", err)}
	}
	if len(staying) > 0 {
		const text = "sites keep the earlier images of %s; to release the unblocked image again, move these tags with one flotilla tag command"
		warnings = append(warnings, fmt.Sprintf(text, admin.AbbreviateNames(staying, maxNamedTags)))
	}
	if len(staying) > 0 && len(following) > 0 {
		const text = "%s will follow the upstream again, so sites get a mix of releases until you move those tags or block the image again"
		warnings = append(warnings, fmt.Sprintf(text, admin.AbbreviateNames(following, maxNamedTags)))
	}
	return warnings
}

// listRecalledTags returns the tags for sites that the block of causes has moved back, if no release and no other block
// has decided about them since. The mirrored ones are in following.
func (s *Service) listRecalledTags(causes []digest.Digest) (staying, following []string, _ error) {
	pins, err := s.ListSitePins()
	if err != nil || len(pins) == 0 {
		return nil, nil, err
	}
	byRepo := map[string]map[string][]metadata.TagMove{}
	err = s.Catalog.ViewTags(func(view *metadata.TagView) error {
		return view.EachRepositoryIn(recall.NewScope(pins), func(repo string) (err error) {
			name := oci.Components(repo)
			if slices.ContainsFunc(pins, func(pin recall.SitePin) bool { return pin.SelectsRepository(name) }) {
				byRepo[repo], err = view.MovedTags(repo)
			}
			return err
		})
	})
	isCause := func(d digest.Digest) bool { return slices.Contains(causes, d) }
	for _, repo := range slices.Sorted(maps.Keys(byRepo)) {
		isBlocked := func(d digest.Digest) bool { return s.IsBlocked != nil && s.IsBlocked(repo, d) }
		for _, name := range slices.Sorted(maps.Keys(byRepo[repo])) {
			tag := recall.Tag{Repo: repo, Name: name}
			recalls := recall.ListLatestCauses(byRepo[repo][name])
			switch {
			case !slices.ContainsFunc(recalls, isCause), slices.ContainsFunc(recalls, isBlocked), len(recall.ListSites(pins, tag)) == 0:
			case s.IsMirrored(repo):
				following = append(following, tag.String())
			default:
				staying = append(staying, tag.String())
			}
		}
	}
	return staying, following, err
}
