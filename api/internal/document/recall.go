package document

import (
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
)

const recallRowID = "current"

// recallSettings is the stored form of keepReleases, which has a key of its own beside Housekeeping.
type recallSettings struct {
	KeepReleases int `json:"keepReleases"`
}

func recallTable() settings.Table[recallSettings] {
	return settings.Table[recallSettings]{Prefix: "recall/", Noun: "settings of recalls", Max: 1}
}

// LoadKeepReleases returns the setting keepReleases, or 0 if it was never set.
func LoadKeepReleases(from settings.Reader) (int, error) {
	rows, err := recallTable().Rows(from)
	if len(rows) == 0 {
		return 0, err
	}
	return min(rows[0].Value.KeepReleases, admin.MaxKeepReleases), err
}

// addKeepReleases returns m with the setting keepReleases.
func addKeepReleases(m admin.MeshSettings, from settings.Reader) (_ admin.MeshSettings, err error) {
	m.KeepReleases, err = LoadKeepReleases(from)
	return m, err
}

func checkKeepReleases(given admin.MeshSettings, src *settings.Source) error {
	if src.Has("settings.keepReleases") && (given.KeepReleases < 1 || given.KeepReleases > admin.MaxKeepReleases) {
		return src.Reject(settings.Problem{Path: "settings.keepReleases", Text: fmt.Sprint("must be from 1 to ", admin.MaxKeepReleases)})
	}
	return nil
}

func (s meshSection) stageKeepReleases(p *settings.Plan, given admin.MeshSettings, src *settings.Source) error {
	if err := checkKeepReleases(given, src); err != nil {
		return err
	}
	stored, err := LoadKeepReleases(p)
	switch {
	case err != nil || given.KeepReleases == 0 || given.KeepReleases == stored:
		return err
	case given.KeepReleases < stored:
		p.Warnf("keepReleases falls from %d to %d, so retention may delete older releases of pinned tags", stored, given.KeepReleases)
	case stored == 0 && given.KeepReleases < admin.MaxKeepReleases:
		p.Warnf("keepReleases is %d, so retention may delete older releases of pinned tags", given.KeepReleases)
	}
	return recallTable().Put(p, recallRowID, recallSettings{given.KeepReleases})
}
