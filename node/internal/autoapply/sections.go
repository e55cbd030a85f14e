package autoapply

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// deferredField is the section that a new mesh may be unable to take at first: a survival goal or a
// main zone is refused until the members of these zones have joined.
const deferredField = "settings"

// errOvertaken says that the decision to apply a file rests on an outdated history.
var errOvertaken = oci.ErrUnavailable.Because("another node has applied a file at the same moment")

// stageHistory adds h to the plan, unless the stored history has changed since h was loaded.
func stageHistory(p *settings.Plan, h history) error {
	rows, err := historyTable().Rows(p)
	if err != nil {
		return err
	}
	if len(rows) > 0 && rows[0].Revision != h.revision {
		return errOvertaken
	}
	return historyTable().Put(p, historyID, h)
}

// withHistory returns a document whose commit also stores h. If h is partial, it ignores
// deferredField.
func withHistory(d settings.Document, h history) settings.Document {
	sections := make([]settings.Section, len(d.Sections))
	for i, section := range d.Sections {
		_, isDeferrable := section.NewDraft().Fields[deferredField]
		sections[i] = recordingSection{section, h, isDeferrable && h.IsPartial}
	}
	d.Sections = sections
	return d
}

// recordingSection stages the history before its own changes. Every section does that, because a
// document may have any one of them.
type recordingSection struct {
	settings.Section
	history   history
	isIgnored bool
}

// NewDraft implements settings.Section.
func (s recordingSection) NewDraft() settings.Draft {
	draft := s.Section.NewDraft()
	stage := draft.Stage
	draft.Stage = func(ctx context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
		if err := stageHistory(p, s.history); err != nil {
			return nil, err
		}
		if s.isIgnored {
			content, err := s.Export(p)
			return content.Lines, err
		}
		return stage(ctx, p, src)
	}
	return draft
}
