package fleetcmd

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// listSitesWithOtherVersion returns the selectors of the sites that get a good version in place of t, under another tag.
func (r blockResult) listSitesWithOtherVersion(t admin.BrokenImage) (sites []string) {
	hasSameTag := func(line string) bool { return strings.HasPrefix(line, t.Repository+":"+t.Tag+"@") }
	for _, f := range r.Fallbacks {
		if f.Repository == t.Repository && f.Tag == t.Tag && len(f.Instead) > 0 && !slices.ContainsFunc(f.Instead, hasSameTag) {
			sites = append(sites, f.Sites)
		}
	}
	return sites
}

// describeFallbacks returns a line for each version that sites get in place of the blocked one.
func (r blockResult) describeFallbacks() (lines []string) {
	const maxNames = 10
	verb := "get"
	if r.DryRun {
		verb = "would get"
	}
	for _, f := range r.Fallbacks {
		names := slices.Concat(f.Instead, f.Together)
		for i, name := range names {
			names[i] = shortenImageName(name)
		}
		if len(names) > maxNames {
			names = append(names[:maxNames], "and others")
		}
		if len(names) > 0 {
			lines = append(lines, fmt.Sprintf("the sites %s %s %s instead", f.Sites, verb, strings.Join(names, ", ")))
		}
	}
	slices.Sort(lines)
	return slices.Compact(lines)
}

func shortenImageName(name string) string {
	if before, d, hasDigest := strings.Cut(name, "@"); hasDigest {
		return before + "@" + cli.ShortDigest(digest.Digest(d))
	}
	return name
}

// describeOutages returns a warning for each name that is pinned for sites and stays refused, with no version in its place.
func (r blockResult) describeOutages(rollback bool) (lines []string) {
	verb := "are"
	if r.DryRun {
		verb = "would be"
	}
	sitesByName := map[string][]string{}
	for _, t := range r.Tags {
		supplied := r.listSitesWithOtherVersion(t)
		name := t.Repository + ":" + t.Tag
		for sites := range strings.SplitSeq(t.Sites, ", ") {
			if sites != "" && !slices.Contains(supplied, sites) && !r.movesBack(t.Repository, t.Tag, rollback) {
				sitesByName[name] = append(sitesByName[name], sites)
			}
		}
	}
	for _, f := range r.Fallbacks {
		name := f.Repository + ":" + f.Tag
		if f.Tag == "" {
			name = f.Repository + "@" + cli.ShortDigest(f.Digest)
		}
		if len(f.Instead) == 0 && !slices.Contains(sitesByName[name], f.Sites) {
			sitesByName[name] = append(sitesByName[name], f.Sites)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(sitesByName)) {
		lines = append(lines, fmt.Sprintf("the sites %s %s left without an image for %s", strings.Join(sitesByName[name], ", "), verb, name))
	}
	return lines
}
