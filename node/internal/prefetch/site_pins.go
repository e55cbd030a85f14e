package prefetch

import (
	"cmp"
	"reflect"
	"strings"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// SitePins supplies the pins for sites. fleet.Centre implements it.
type SitePins interface {
	// ReadPins returns the pins that name single images, and those with patterns.
	ReadPins(from settings.Reader) (exact, patterns []admin.SitePin, err error)
	// SelectPinnedTags returns a filter for the tags of repo that a pin with patterns selects now.
	SelectPinnedTags(p admin.SitePin, repo string) (func(tag string) bool, error)
	// MayAnySitePull reports whether one of the sites has the right to pull repo.
	MayAnySitePull(sites admin.SiteSelector, repo string) (bool, error)
}

// addSitePins adds the pins for sites to set. Those of single images follow their upstreams. A pattern does not: it selects
// among the tags that syncs and clients have chosen, and would otherwise send all tags of an upstream over every site's link.
func (s *Service) addSitePins(set *pinSet, from settings.Reader, resolve settings.PatternResolver) error {
	if s.cfg.SitePins == nil {
		return nil
	}
	exact, patterns, err := s.cfg.SitePins.ReadPins(from)
	for _, sitePin := range exact {
		for _, p := range expandSitePin(sitePin, resolve) {
			if p.namesUpstream && p.resolvedRepo == p.Repo { // under another name, no site would get the tag
				set.followed[p.followRule()] = p
				set.forSites = append(set.forSites, p)
			}
		}
	}
	for _, sitePin := range patterns {
		rule := admin.Pin{Repo: sitePin.Repo, Tag: cmp.Or(sitePin.Tag, "*"), Platform: strings.Join(sitePin.Platforms, ",")}
		p, err := compilePin(rule, rule.Repo)
		_, namesUpstream := resolve(rule.Repo)
		firstFolder, _, _ := strings.Cut(rule.Repo, "/")
		if err == nil && (namesUpstream || strings.Contains(firstFolder, "*")) { // package fleet logs an invalid pin
			p.selection = &siteSelection{cfg: &s.cfg, pin: sitePin, needsRight: !namesUpstream}
			set.forSites = append(set.forSites, p)
		}
	}
	set.withSites = append(set.withSites, set.forSites...)
	return err
}

// expandSitePin returns a pin for each tag and digest that a pin of single images names.
func expandSitePin(p admin.SitePin, resolve settings.PatternResolver) []pin {
	rule := admin.Pin{Repo: p.Repo, Tag: p.Tag, List: p.List, Names: p.Names, Platform: strings.Join(p.Platforms, ",")}
	pins, _ := expandPin(rule, resolve) // package fleet logs an invalid pin
	for _, name := range p.ListImages() {
		if name.Tag != "" && name.Digest != "" { // sites get the tag too, while it names that digest
			byTag, _ := expandPin(admin.Pin{Repo: name.Repo, Tag: name.Tag, Platform: rule.Platform}, resolve)
			pins = append(pins, byTag...)
		}
	}
	return pins
}

// siteSelection tells which of the tags that match a pin's patterns are meant for sites, as with --newest.
type siteSelection struct {
	cfg *Config
	pin admin.SitePin
	// needsRight is set for a pattern such as **. It covers only what its sites may pull, and not the whole cache.
	needsRight bool
	last       atomic.Pointer[tagFilter] // callers ask about all images of one repository in a row
}

// tagFilter selects tags of one repository, as of one log entry.
type tagFilter struct {
	repo       string
	index      uint64
	isSelected func(tag string) bool
}

// equals compares two selections, either of which may be nil.
func (s *siteSelection) equals(other *siteSelection) bool {
	if s == nil || other == nil {
		return s == other
	}
	return reflect.DeepEqual(s.pin, other.pin)
}

// loadFilter reads the metadata, so it must not be called from a callback of the Catalog.
func (s *siteSelection) loadFilter(repo string) (_ func(tag string) bool, err error) {
	next := &tagFilter{repo: repo, index: s.cfg.Catalog.Applied(), isSelected: func(string) bool { return false }}
	if last := s.last.Load(); last != nil && last.repo == repo && last.index == next.index {
		return last.isSelected, nil
	}
	isForSites := true
	if s.needsRight {
		isForSites, err = s.cfg.SitePins.MayAnySitePull(s.pin.Selector(), repo)
	}
	if isForSites && err == nil {
		next.isSelected, err = s.cfg.SitePins.SelectPinnedTags(s.pin, repo)
	}
	if err != nil {
		return nil, err
	}
	s.last.Store(next)
	return next.isSelected, nil
}
