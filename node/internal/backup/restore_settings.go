package backup

import (
	"context"
	"errors"
	"fmt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// adoptSettings applies the backup's copies and keepUntagged, unless the mesh has chosen its own. It never lowers
// the number of copies.
func (a *Archiver) adoptSettings(ctx context.Context, backup metadata.Cluster) (err error) {
	mesh := a.cfg.Catalog.Cluster()
	if mesh.Replicas == a.cfg.DefaultReplicas && backup.Replicas > mesh.Replicas {
		err = a.cfg.Catalog.SetReplicas(ctx, "", backup.Replicas)
	}
	if mesh.UntaggedAfter == 0 && backup.UntaggedAfter != 0 {
		err = errors.Join(err, a.cfg.Catalog.SetPolicy(ctx, metadata.Policy{UntaggedAfter: backup.UntaggedAfter}))
	}
	return err
}

// compareSettings returns the warnings of describeSettingDifferences. A default goal gets none, because it follows
// the zones as they join.
func (a *Archiver) compareSettings(backup metadata.Cluster) []string {
	mesh := a.cfg.Catalog.Cluster()
	if isDefault, _ := a.cfg.Catalog.IsGoalDefault(); isDefault {
		backup.SurviveZone = mesh.SurviveZone
	}
	return describeSettingDifferences(backup, mesh)
}

// describeSettingDifferences returns a warning for each setting in which the restored mesh differs from
// the one that made the backup.
func describeSettingDifferences(backup, mesh metadata.Cluster) (warnings []string) {
	for _, setting := range []struct {
		name string
		text func(metadata.Cluster) string
	}{
		{"copies", func(c metadata.Cluster) string { return fmt.Sprint(c.Replicas) }},
		{"survive", func(c metadata.Cluster) string {
			if c.SurviveZone {
				return admin.SurviveZone
			}
			return admin.SurviveNode
		}},
		{"main-zone", func(c metadata.Cluster) string {
			if c.MainZone == "" {
				return "not set"
			}
			return c.MainZone
		}},
		{"keep-untagged", func(c metadata.Cluster) string {
			if c.UntaggedAfter == 0 {
				return "forever"
			}
			return c.UntaggedAfter.String()
		}},
	} {
		if was, is := setting.text(backup), setting.text(mesh); was != is {
			warnings = append(warnings, fmt.Sprintf("%s is %s in the backup, and stays %s in this mesh; change it with flotilla settings set %[1]s", setting.name, was, is))
		}
	}
	if backup.AllowSparse && !mesh.AllowSparse {
		warnings = append(warnings, "the mesh of the backup accepted images before their blobs, and this one does not; that is chosen when a mesh is created")
	}
	return warnings
}
