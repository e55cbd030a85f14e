package retention

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

func TestDocumentWarnsOnceOfWhatKeepUntaggedThenDeletes(t *testing.T) {
	const (
		keepsApp   = `{repositories: [app], untagged: forever}`
		otherRule  = `{repositories: [other], newest: 1}`
		deletesOne = "1 untagged image would be deleted"
	)
	dropCatalog := func(s *Service) { s.cfg.Catalog = nil }
	breakStoredProtection := func(s *Service) {
		s.cfg.Protection = func(from settings.Reader) (deletion.Protection, error) {
			if _, isPlanned := from.(*settings.Plan); isPlanned {
				return deletion.Protection{}, nil
			}
			return deletion.Protection{}, oci.ErrUnavailable
		}
	}

	for name, row := range map[string]struct {
		before, after    string // the rules
		oldDays, newDays time.Duration
		images           int           // 1 by default
		age              time.Duration // of the untagged images of app; ten days by default
		isUnattended     bool
		change           func(*Service)
		want             string // "" for no warning at all
	}{
		"the last rule is removed":   {before: keepsApp, oldDays: 2, newDays: 2, want: deletesOne},
		"without keepUntagged":       {before: keepsApp},
		"it is replaced":             {before: keepsApp, after: otherRule, oldDays: 2, newDays: 2, want: deletesOne},
		"a shorter period":           {before: otherRule, after: otherRule, oldDays: 40, newDays: 2, want: deletesOne},
		"that makes nothing due":     {before: otherRule, after: otherRule, oldDays: 40, newDays: 30},
		"or many within a week":      {before: otherRule, after: otherRule, oldDays: 40, newDays: 14, images: minLarge + 1, want: "within a week"},
		"or many young ones at once": {before: otherRule, after: otherRule, oldDays: 40, newDays: 2, images: minLarge + 1, age: 3 * day, want: "confirm 11"},
		"the same period":            {before: otherRule, after: otherRule, oldDays: 2, newDays: 2},
		"an unattended change":       {before: keepsApp, oldDays: 2, newDays: 2, isUnattended: true},
		"a mesh that does not exist": {before: keepsApp, oldDays: 2, newDays: 2, change: dropCatalog},
		"a repair of other settings": {before: keepsApp, oldDays: 2, newDays: 2, change: breakStoredProtection},
	} {
		t.Run(name, func(t *testing.T) {
			runOnOneNode(t, func(m *testMesh) {
				m.must(m.leader().SetPolicy(m.Context(), metadata.Policy{UntaggedAfter: row.oldDays * day}))
				m.activate(row.before)
				m.push("app", "latest")
				for range cmp.Or(row.images, 1) {
					m.push("app")
				}
				m.advance(cmp.Or(row.age, 10*day))

				s := m.newService()
				s.cfg.PlannedKeepUntagged = func(*settings.Plan) time.Duration { return row.newDays * day }
				if row.change != nil {
					row.change(s)
				}

				document := settings.Document{Store: s.cfg.Settings, Sections: []settings.Section{s.Section()}}
				_, result, err := document.Apply(m.Context(), []byte("retention: ["+row.after+"]"), settings.ApplyOptions{IsUnattended: row.isUnattended})
				m.must(err)

				if row.want == "" && len(result.Warnings) > 0 {
					m.Errorf("the warnings are %q, want none", result.Warnings)
				}
				if row.want != "" && strings.Count(fmt.Sprint(result.Warnings), row.want) != 1 {
					m.Errorf("the warnings are %q, want %q once", result.Warnings, row.want)
				}
			})
		})
	}
}
