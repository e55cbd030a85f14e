package health

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
)

// Warning is a warning of the status, with its wording for people.
type Warning struct {
	admin.Warning
	Note     string // the entry of Status.Notes
	PageText string // replaces Note on the web pages, unless empty
	Problem  string // for the title of the overview page, as Kind.Summary; empty for mere information
	More     web.More
	// IsFromLocalState is set if some member finds the warning without a status, and without asking another node.
	IsFromLocalState bool
}

// New returns a warning of the kind code.
func New(code Code, message string) Warning {
	k := code.kind()
	w := Warning{Warning: admin.Warning{Code: string(code), Severity: k.Severity, Scope: k.Scope, Message: message}, Note: message, More: k.More}
	if k.Severity != info {
		w.Problem = k.Summary
	}
	return w
}

// WithProblem returns w with a title that is more exact than the summary of its kind.
func (w Warning) WithProblem(problem string) Warning {
	w.Problem = problem
	return w
}

// IsAboutFailingRequests reports whether w says that most pulls or pushes of a node fail.
func (w Warning) IsAboutFailingRequests() bool {
	return Code(w.Code) == PullsFailing || Code(w.Code) == PushesFailing
}

// CanExplainLag reports whether w is a fault on a member's own machine that may keep it from taking the leader's log.
func CanExplainLag(w admin.Warning) bool {
	switch Code(w.Code) {
	case PullsFailing, PushesFailing, Isolated: // effects of a broken link
		return false
	case RecoveryLoss, CertificateExpiry: // Raft goes on
		return false
	}
	return w.Scope == node && w.Severity == critical
}

// CompareUrgency orders warnings from the worst to the mildest. A member that is down precedes the other warnings of
// its severity, because it is often their cause.
func CompareUrgency(a, b Warning) int { return b.rateUrgency() - a.rateUrgency() }

func (w Warning) rateUrgency() int {
	switch {
	case w.Problem == "":
		return 0
	case w.Severity == critical:
		return 3
	case Code(w.Code) == MembersDown:
		return 2
	}
	return 1
}

// Source pairs a kind of warning with the function that finds its messages. Every account may read these,
// so they name no repository, account or digest.
//
// The source of a node's warnings runs whenever any member builds its status. It must read only local
// state: use FromLine or FromLines.
type Source struct {
	Code Code
	find func(context.Context, admin.Status) []string

	readsLocalState bool                    // find needs neither the status nor other nodes
	isCritical      func(admin.Status) bool // nil if the severity is always that of the kind
}

// CriticalIf returns a source whose warnings are critical while isCritical holds. For a source that reads local state,
// the status may be empty.
func (s Source) CriticalIf(isCritical func(admin.Status) bool) Source {
	s.isCritical = isCritical
	return s
}

func (s Source) newWarning(message string, status admin.Status) Warning {
	w := New(s.Code, message)
	if s.isCritical != nil && s.isCritical(status) {
		w.Severity = critical
	}
	return w
}

// FromLine returns a source with one message, or with none while find returns "".
func FromLine(code Code, find func() string) Source {
	return FromLines(code, func() []string {
		if line := find(); line != "" {
			return []string{line}
		}
		return nil
	})
}

// FromLines returns a source that reads local state.
func FromLines(code Code, find func() []string) Source {
	return Source{Code: code, readsLocalState: true, find: func(context.Context, admin.Status) []string { return find() }}
}

// FromQuery returns a source that may wait for other nodes.
func FromQuery(code Code, find func(context.Context) []string) Source {
	return Source{Code: code, find: func(ctx context.Context, _ admin.Status) []string { return find(ctx) }}
}

// FromStatus returns a source that judges the rest of the status.
func FromStatus(code Code, find func(admin.Status) []string) Source {
	return Source{Code: code, find: func(_ context.Context, s admin.Status) []string { return find(s) }}
}

// Collect returns all warnings for the status s, in the order of Kinds: those in found, those of this
// node's sources, and those that the other members report.
func Collect(ctx context.Context, s admin.Status, found []Warning, sources []Source, reportOf func(memberID string) Report) []Warning {
	all := slices.Clone(found)
	isOwn := map[string]bool{}
	for _, source := range sources {
		for _, message := range source.find(ctx, s) {
			w := source.newWarning(message, s)
			w.IsFromLocalState = source.readsLocalState
			if w.Scope == node {
				w.Node = s.Node.Name
				isOwn[message] = true
			}
			all = append(all, w)
		}
	}
	// Some components list this node's warnings among those of the mesh as well.
	all = slices.DeleteFunc(all, func(w Warning) bool { return w.Scope != node && isOwn[w.Message] })
	for _, m := range s.Members {
		if m.ID != s.Node.ID {
			all = reportOf(m.ID).appendTo(all, m.Name)
		}
	}
	slices.SortStableFunc(all, func(a, b Warning) int { return Code(a.Code).rank() - Code(b.Code).rank() })
	return all
}

// CollectLocal returns the warnings of those sources that read only local state.
func CollectLocal(sources []Source) []Warning {
	local := slices.DeleteFunc(slices.Clone(sources), func(s Source) bool { return !s.readsLocalState })
	return Collect(context.Background(), admin.Status{}, nil, local, nil)
}

// NewChangeLogger returns a job that logs the conditions that have begun or ended since its last run.
// It polls only the sources whose kind has a message for the recovery.
func NewChangeLogger(sources []Source, log *slog.Logger) func(context.Context) {
	wasFailing := make([]bool, len(sources))
	return func(ctx context.Context) {
		for i, source := range sources {
			k := source.Code.kind()
			if k.recovery == "" {
				continue
			}
			reason := strings.Join(source.find(ctx, admin.Status{}), "; ")
			switch {
			case reason != "" && !wasFailing[i]:
				log.Warn(k.Summary, "reason", reason)
			case reason == "" && wasFailing[i]:
				log.Info(k.recovery)
			}
			wasFailing[i] = reason != ""
		}
	}
}
