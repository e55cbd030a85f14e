package settings

import (
	"errors"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// UnsafeEntry is a valid setting that gives other access than it seems to. A change must not bring one
// about. One that is stored keeps its meaning, so that neither an upgrade nor a restore stops a client.
type UnsafeEntry struct {
	// Identity has all that decides the entry's effect. An entry with another Identity counts as new.
	Identity string
	// Path is the field of a document that needs the correction, such as rules[1].
	Path string
	// Message says what is wrong, and what to do. Every account may read it in the status, so it names
	// no account and no repository.
	Message string
}

// UnsafeFinder lists the unsafe entries in one state of the settings.
type UnsafeFinder func(from Reader) ([]UnsafeEntry, error)

// unsafeError is the refusal of a new UnsafeEntry.
type unsafeError struct{ error }

// Unwrap returns the ErrUnsupported that the client gets.
func (e unsafeError) Unwrap() error { return e.error }

// IsUnsafe reports whether err is from RefuseNewUnsafe. A mesh that has the entry stored would not return it.
func IsUnsafe(err error) bool { return errors.As(err, new(unsafeError)) }

// RefuseNewUnsafe returns an ErrUnsupported if the plan has an unsafe entry that the store lacks.
// Call it once all changes are staged.
func (p *Plan) RefuseNewUnsafe(find UnsafeFinder) error {
	planned, err := find(p)
	if err != nil || len(planned) == 0 {
		return err
	}
	stored, err := find(p.Stored())
	if err != nil {
		return err
	}

	tolerated := map[string]int{} // by Identity
	for _, entry := range stored {
		tolerated[entry.Identity]++
	}

	var problems []Problem
	for _, entry := range planned {
		problem := Problem{Path: entry.Path, Text: entry.Message}
		if tolerated[entry.Identity] > 0 {
			tolerated[entry.Identity]--
		} else if !slices.Contains(problems, problem) {
			problems = append(problems, problem)
		}
	}
	if len(problems) == 0 {
		return nil
	}
	return unsafeError{oci.ErrUnsupported.Because("%s", p.formatUnsafe(problems))}
}

// formatUnsafe lists the problems, with their lines if the plan is that of a document.
func (p *Plan) formatUnsafe(problems []Problem) string {
	// Each message names its entry, so the path gives only the line.
	located := make([]Problem, len(problems))
	for i, problem := range problems {
		located[i].Text = problem.Text
		if p.source != nil && p.source.Mentions(problem.Path) {
			located[i].Text = p.source.prefixLine(problem.Path, problem.Text)
		}
	}
	return new(Source).Format(located)
}

// DescribeUnsafe returns the lines for the status about the unsafe entries that from has.
func DescribeUnsafe(from Reader, finders ...UnsafeFinder) (lines []string, err error) {
	for _, find := range finders {
		entries, err := find(from)
		if err != nil {
			return nil, err
		}

		var messages []string
		for _, entry := range entries {
			messages = append(messages, entry.Message)
		}
		messages = slices.Compact(messages)
		lines = append(lines, messages[:min(len(messages), maxProblems)]...)
	}
	return lines, nil
}
