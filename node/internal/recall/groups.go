package recall

import (
	"cmp"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Tag is a tag with its repository.
type Tag struct{ Repo, Name string }

// String returns the tag as clients write it.
func (t Tag) String() string { return t.Repo + ":" + t.Name }

func compareTags(a, b Tag) int {
	return cmp.Or(cmp.Compare(a.Repo, b.Repo), cmp.Compare(a.Name, b.Name))
}

// SitePin is a pin for sites, as far as a rollback depends on it.
type SitePin struct {
	Sites             string        // the selector, such as shop-*
	Platforms         []v1.Platform // empty for all
	IsTogether        bool
	Patterns          []string // match at least the selected repositories; nil if they are not known
	SelectsRepository func(name []string) bool
	MatchesTag        func(Tag) bool // for a tag of a selected repository
	// OffersImage is false if the pin names a matching tag only with other digests, in all versions of its list. It may be nil.
	OffersImage func(Tag, digest.Digest) bool
	// FindListReturn returns the zero value unless the block of cause takes the pin to an earlier list. It may be nil.
	FindListReturn func(view *metadata.TagView, cause digest.Digest) (ListReturn, error)
}

// NewScope returns the scope of the repositories that one of pins may select.
func NewScope(pins []SitePin) metadata.Scope {
	var patterns []string
	for _, pin := range pins {
		if pin.Patterns == nil {
			return metadata.Scope{}
		}
		patterns = append(patterns, pin.Patterns...)
	}
	return metadata.NewScope(patterns...)
}

// View reads one state of the tags. metadata.TagView implements it.
type View interface {
	EachRepositoryIn(scope metadata.Scope, fn func(repo string) error) error
	MovedTags(repo string) (map[string][]metadata.TagMove, error)
}

// Load returns a Planner for the tags of repos, which outlasts the view. Tags that have never moved are in none of its
// groups, because no rollback changes them.
func Load(view View, pins []SitePin, repos ...string) (*Planner, error) {
	p := &Planner{History: History{moves: map[Tag][]metadata.TagMove{}}, tagsByRepo: map[string][]Tag{}}
	pins = slices.DeleteFunc(slices.Clone(pins), func(pin SitePin) bool { return !pin.IsTogether })
	isGrouped := false
	for _, repo := range repos {
		if err := p.loadRepository(view, repo); err != nil {
			return nil, err
		}
		isGrouped = isGrouped || slices.ContainsFunc(p.tagsByRepo[repo], func(t Tag) bool { return len(ListSites(pins, t)) > 0 })
	}
	if isGrouped {
		if err := p.loadGroups(view, pins); err != nil {
			return nil, err
		}
	}
	p.renumberSteps()
	return p, nil
}

// ListSites returns the selectors of the sites for which a tag is pinned.
func ListSites(pins []SitePin, tag Tag) (sites []string) {
	name := oci.Components(tag.Repo)
	for _, pin := range pins {
		if pin.SelectsRepository(name) && pin.MatchesTag(tag) {
			sites = append(sites, pin.Sites)
		}
	}
	slices.Sort(sites)
	return slices.Compact(sites)
}

func (p *Planner) loadRepository(view View, repo string) error {
	if _, isLoaded := p.tagsByRepo[repo]; isLoaded {
		return nil
	}
	moved, err := view.MovedTags(repo)
	var tags []Tag
	for _, name := range slices.Sorted(maps.Keys(moved)) {
		tags = append(tags, Tag{repo, name})
		p.moves[Tag{repo, name}] = moved[name]
	}
	p.tagsByRepo[repo] = tags
	return err
}

// loadGroups adds a group for each distinct set of tags that one of pins selects.
func (p *Planner) loadGroups(view View, pins []SitePin) error {
	selected := make([][]Tag, len(pins))
	err := view.EachRepositoryIn(NewScope(pins), func(repo string) error {
		name := oci.Components(repo)
		for i, pin := range pins {
			if !pin.SelectsRepository(name) {
				continue
			}
			if err := p.loadRepository(view, repo); err != nil {
				return err
			}
			for _, tag := range p.tagsByRepo[repo] {
				if pin.MatchesTag(tag) && oci.AttachedTo(tag.Name) == "" {
					selected[i] = append(selected[i], tag)
				}
			}
		}
		return nil
	})
	for _, tags := range selected {
		if len(tags) > 1 && !slices.ContainsFunc(p.groups, func(other []Tag) bool { return slices.Equal(other, tags) }) {
			p.groups = append(p.groups, tags)
		}
	}
	return err
}

// addGroupsOf returns members with all tags that share a group with one of tags, sorted.
func (p *Planner) addGroupsOf(members []Tag, tags ...Tag) []Tag {
	all := slices.Concat(members, tags)
	for _, group := range p.groups {
		if slices.ContainsFunc(tags, func(tag Tag) bool { return slices.Contains(group, tag) }) {
			all = append(all, group...)
		}
	}
	slices.SortFunc(all, compareTags)
	return slices.Compact(all)
}

// ListRelated returns tags with all that a chain of groups connects to them, sorted.
func (p *Planner) ListRelated(tags ...Tag) []Tag {
	for known := 0; known < len(tags); {
		known = len(tags)
		tags = p.addGroupsOf(nil, tags...)
	}
	return tags
}

// ListMovedTags returns the tags of a loaded repository that have earlier images.
func (p *Planner) ListMovedTags(repo string) []Tag { return p.tagsByRepo[repo] }

// IsGrouped reports whether sites switch a tag together with another one.
func (p *Planner) IsGrouped(tag Tag) bool { return len(p.addGroupsOf(nil, tag)) > 1 }
