package web

import "github.com/flotilla-registry/flotilla/api/admin"

// FormIDField is the hidden field that has a new value in each rendered form, so that a node can tell a repeated request.
const FormIDField = "once"

// Preview is the page that says what a change would do, and asks whether to make it. Frame.Title is the question.
type Preview struct {
	Frame
	Warnings []string
	Losses   admin.SiteLosses // of a deletion, which has no grace period
	Changes  []admin.ReleaseChange
	Effects  []string
	Diff     string // as the command prints it for --dry-run

	Sites       *SiteChoice // nil unless the client may choose the sites that the change is for
	NeedsReason bool        // the form has a field for the reason of a block
	Reason      string      // what a refused form had in that field

	Button string            // empty if there is nothing to confirm
	Action string            // the URL to which Button posts
	Fields map[string]string // the body of that request
	Back   string            // the page to which "Cancel" leads
}

func (Preview) templateName() string { return "preview" }

// SiteChoice is a selection of sites, with those that it selects.
type SiteChoice struct {
	admin.SiteSelector
	Names []string // the first of Count
	Count int

	Offers    []admin.SiteSelector // to choose from, if several pins select the release
	IsRetyped bool                 // the client has confirmed a preview whose fields it had changed
}

// CountUnnamed returns the number of selected sites that Names lacks.
func (c SiteChoice) CountUnnamed() int { return c.Count - len(c.Names) }
