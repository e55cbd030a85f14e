package web

import "slices"

// navigation is the two rows of links in the header.
type navigation struct {
	Sections []navigationLink
	Pages    []navigationLink // of the current section, if it has several
}

type navigationLink struct {
	Name, Path string
	IsCurrent  bool
}

// buildNavigation returns the links that the client may follow. A section with one page has the name of that page.
func (f Frame) buildNavigation() (n navigation) {
	type page struct {
		name, path string
		isShown    bool
	}
	for _, section := range []struct {
		name  string
		pages []page
	}{
		{"Overview", []page{{"Overview", "/", true}}},
		{"Fleet", []page{{"Sites", "/sites", f.Admin && f.HasSites}, {"Releases", "/releases", f.HasReleases}, {"Pins", "/pins", f.Admin}}},
		{"Images", []page{
			{"Browse", "/images", true}, {"Activity", "/activity", true}, {"Vulnerabilities", "/vulnerabilities", f.HasScans},
			{"Blocks", "/blocks", f.Admin && f.HasBlocks}, {"Space", "/space", true}, {"Retention", "/retention", f.Admin},
		}},
		{"Access", []page{{"Access", "/access", f.Admin}, {"Teams", "/teams", f.HasTeams}, {"Audit", "/audit", f.Admin && f.Accounts}}},
		{"Integrations", []page{{"Upstreams", "/upstreams", f.Admin}, {"Webhooks", "/webhooks", f.Admin}}},
	} {
		var links []navigationLink
		for _, p := range section.pages {
			if p.isShown {
				links = append(links, navigationLink{p.name, p.path, p.path == f.Here})
			}
		}
		if len(links) < 2 {
			n.Sections = append(n.Sections, links...)
			continue
		}
		isCurrent := slices.ContainsFunc(links, func(link navigationLink) bool { return link.IsCurrent })
		n.Sections = append(n.Sections, navigationLink{section.name, links[0].Path, isCurrent})
		if isCurrent {
			n.Pages = links
		}
	}
	return n
}
