package web

import "github.com/flotilla-registry/flotilla/api/admin"

// Releases is the page of the releases of some groups of tags.
type Releases struct {
	Frame
	Groups     []ReleaseGroup
	Warnings   []string
	IsFiltered bool // the page does not show the first releases of all pins
}

func (Releases) templateName() string { return "releases" }

// ReleaseGroup is one table of that page.
type ReleaseGroup struct {
	admin.ReleaseGroup
	MayRollBack bool
}
