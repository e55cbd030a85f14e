package web

import "github.com/flotilla-registry/flotilla/api/admin"

// Blocks is the page of blocked images.
type Blocks struct {
	Frame
	admin.BlockList
	MoreSites    int // that have not confirmed, and are not shown
	MoreAwaiting int // sites that await a replacement, and are not shown
}

func (Blocks) templateName() string { return "blocks" }
