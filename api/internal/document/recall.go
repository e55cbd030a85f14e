package document

import (
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	defaultKeepReleases = 1
	// maxKeepReleases is the number of earlier images that a tag's stack holds.
	maxKeepReleases = 100
	recallRowID     = "current"
)

// recallSettings has a key of its own, because an older node that rewrites Housekeeping would drop the field.
type recallSettings struct {
	KeepReleases int `json:"keepReleases"`
}

func recallTable() settings.Table[recallSettings] {
	return settings.Table[recallSettings]{Prefix: "recall/", Noun: "settings of recalls", Max: 1}
}

// LoadKeepReleases returns the setting keepReleases, or its default.
func LoadKeepReleases(from settings.Reader) (int, error) {
	rows, err := recallTable().Rows(from)
	if len(rows) == 0 {
		return defaultKeepReleases, err
	}
	return min(rows[0].Value.KeepReleases, maxKeepReleases), err
}

// addKeepReleases returns m with the setting keepReleases, unless that has its default.
func addKeepReleases(m admin.MeshSettings, from settings.Reader) (admin.MeshSettings, error) {
	keep, err := LoadKeepReleases(from)
	if keep != defaultKeepReleases {
		m.KeepReleases = keep
	}
	return m, err
}

func checkKeepReleases(given admin.MeshSettings, src *settings.Source) error {
	if src.Has("settings.keepReleases") && (given.KeepReleases < 1 || given.KeepReleases > maxKeepReleases) {
		return src.Reject(settings.Problem{Path: "settings.keepReleases", Text: fmt.Sprint("must be from 1 to ", maxKeepReleases)})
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
	case MeshLevel(s.catalog) < metadata.LevelRecall: // an older leader would delete the releases
		refusal := oci.ErrUnsupported.Because("keepReleases needs all members to run %s", oci.DescribeLevel(metadata.LevelRecall))
		return src.Locate("settings", refusal)
	}
	return recallTable().Put(p, recallRowID, recallSettings{given.KeepReleases})
}
