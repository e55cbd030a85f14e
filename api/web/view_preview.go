package web

import "github.com/flotilla-registry/flotilla/api/admin"

// Preview is the page that says what a change would do, and asks whether to make it. Frame.Title is the question.
type Preview struct {
	Frame
	Warnings []string
	Losses   admin.SiteLosses // of a deletion, which has no grace period
	Changes  []admin.ReleaseChange
	Effects  []string
	Diff     string // as the command prints it for --dry-run

	Sites       *admin.SiteSelector // nil unless the client may choose the sites that the change is for
	NeedsReason bool                // the form has a field for the reason of a block

	Button string            // empty if there is nothing to confirm
	Action string            // the URL to which Button posts
	Fields map[string]string // the body of that request
	Back   string            // the page to which "Cancel" leads
}

func (Preview) templateName() string { return "preview" }
