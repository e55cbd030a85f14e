package document

import (
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
)

// addOpen returns m with the setting open, if the operator has turned it on.
func addOpen(m admin.MeshSettings, from settings.Reader) (admin.MeshSettings, error) {
	openness, err := auth.LoadOpenness(from, "")
	m.Open = openness == auth.Opened
	return m, err
}

func stageOpen(p *settings.Plan, given admin.MeshSettings, src *settings.Source) error {
	if !src.Has("settings.open") {
		return nil
	}

	wanted := auth.Closed
	if given.Open {
		wanted = auth.Opened
	}

	stored, err := auth.LoadOpenness(p, "")
	if err != nil || stored == wanted {
		return err
	}
	return auth.StageOpen(p, given.Open)
}
