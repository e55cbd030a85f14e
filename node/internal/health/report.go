package health

import (
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/mesh"
)

// Limits of a Report. The first keeps one kind from crowding out the others.
const (
	maxReportedPerKind = 3
	maxReported        = 78 // two for each kind that members report, and some to spare
)

// Report holds the warnings that a member tells the others.
type Report struct {
	Warnings []admin.Warning `json:"warnings,omitempty"`
	// Troubles has the messages of the node's warnings, for and from releases that have no codes.
	Troubles []string `json:"troubles,omitempty"`
}

// BuildReport returns the warnings of sources that other nodes cannot find themselves.
func BuildReport(ctx context.Context, sources []Source) (r Report) {
	// Releases without codes show only the first Troubles.
	byRank := func(a, b Source) int { return a.Code.rank() - b.Code.rank() }
	local := slices.DeleteFunc(slices.SortedFunc(slices.Values(sources), byRank), func(s Source) bool { return !s.Code.kind().isLocal() })
	for i, source := range local {
		messages := source.find(ctx, admin.Status{})
		room := min(maxReportedPerKind, maxReported-len(r.Warnings)-2*len(local[i+1:])) // each later kind keeps two lines
		if last := max(1, room-1); len(messages) > last+1 {
			messages = append(messages[:last:last], fmt.Sprintf("%d more warnings of the kind %s are omitted", len(messages)-last, source.Code))
		}
		for _, message := range messages {
			w := source.newWarning(mesh.OneLine(message), admin.Status{}).Warning
			r.Warnings = append(r.Warnings, w)
			if w.Scope == node {
				r.Troubles = append(r.Troubles, w.Message)
			}
		}
	}
	return r
}

// appendTo adds the warnings that the named member has reported to all. Their texts are reduced to single
// lines, because they are shown to operators.
func (r Report) appendTo(all []Warning, member string) []Warning {
	if len(r.Warnings) == 0 {
		for _, message := range r.Troubles {
			r.Warnings = append(r.Warnings, New(Unclassified, message).Warning)
		}
	}
	earlier := all
	for _, sent := range r.Warnings[:min(len(r.Warnings), maxReported)] {
		w := New(Code(mesh.OneLine(sent.Code)), mesh.OneLine(sent.Message))
		if slices.Contains([]string{critical, warning, info}, sent.Severity) { // this release may not know the code
			w.Severity = sent.Severity
		}
		if w.Severity != info && w.Problem == "" { // the sender's release rates the code higher
			w.Problem = Code(w.Code).kind().Summary
		}
		w.IsFromLocalState = true
		if sent.Scope == wholeMesh {
			// One witness is enough, and two may word the same condition differently.
			w.Scope = wholeMesh
			if !slices.ContainsFunc(earlier, func(e Warning) bool { return e.Code == w.Code }) {
				all = append(all, w)
			}
			continue
		}
		w.Scope, w.Node, w.Note, w.More = node, member, member+": "+w.Message, seeNodes
		switch {
		case w.IsAboutFailingRequests():
			w.Problem += " on " + member
		case w.Problem != "":
			w.Problem = member + " needs attention"
		}
		all = append(all, w)
	}
	return all
}
