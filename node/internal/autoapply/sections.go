package autoapply

import (
	"context"
	"errors"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// deferredField is the section that must not hold back the others. Config.Check has accepted its values, so
// a refusal can pass: the mesh lacks the members of a zone, or is being upgraded.
const deferredField = "settings"

// errOvertaken says that the decision to apply a file rests on an outdated history.
var errOvertaken = oci.ErrUnavailable.Because("another node has applied a file at the same moment")

// stageHistory adds a write of h to the plan. It returns errOvertaken if the stored history has changed since
// h was loaded.
func stageHistory(p *settings.Plan, h history) error {
	rows, err := historyTable().Rows(p)
	if err != nil {
		return err
	}
	if len(rows) > 0 && rows[0].Revision != h.revision {
		return errOvertaken
	}
	if h.unreadable != nil {
		if err := setAsideTable().Put(p, historyID, *h.unreadable); err != nil {
			return err
		}
	}
	return historyTable().Put(p, historyID, h)
}

// deferrableError is the mesh's refusal of deferredField.
type deferrableError struct{ error }

func isDeferrable(err error) bool { return errors.As(err, new(deferrableError)) }

// editedSection is a section whose drafts pass through edit.
type editedSection struct {
	settings.Section
	edit func(settings.Section, *settings.Draft)
}

// NewDraft implements settings.Section.
func (s editedSection) NewDraft() settings.Draft {
	draft := s.Section.NewDraft()
	s.edit(s.Section, &draft)
	return draft
}

func editSections(d settings.Document, edit func(settings.Section, *settings.Draft)) settings.Document {
	sections := make([]settings.Section, len(d.Sections))
	for i, section := range d.Sections {
		sections[i] = editedSection{section, edit}
	}
	d.Sections = sections
	return d
}

// withHistory returns a copy of d whose commit also stores h, and which wraps a rejection of the section with
// deferredField in deferrableError. Every section stages the history, because a file may contain any single
// section.
func withHistory(d settings.Document, h history) settings.Document {
	return editSections(d, func(_ settings.Section, draft *settings.Draft) {
		stage := draft.Stage
		draft.Stage = func(ctx context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			if err := stageHistory(p, h); err != nil {
				return nil, err
			}
			lines, err := stage(ctx, p, src)
			if err != nil && !IsTemporary(err) && draft.Fields[deferredField] != nil {
				err = deferrableError{err}
			}
			return lines, err
		}
	})
}

// selectSections returns a copy of d that applies only some sections: the section with deferredField if
// isDeferred is set, and otherwise all the others.
func selectSections(d settings.Document, isDeferred bool) settings.Document {
	return editSections(d, func(section settings.Section, draft *settings.Draft) {
		if (draft.Fields[deferredField] != nil) == isDeferred {
			return
		}
		draft.Verify = nil
		draft.Stage = func(_ context.Context, p *settings.Plan, _ *settings.Source) ([]string, error) {
			content, err := section.Export(p)
			return content.Lines, err
		}
	})
}
