package node

import (
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/metadata"
)

// foundingSettings returns the settings with which a new mesh is created. They carry the defaults that differ from
// those of earlier versions: a mesh that lacks one keeps the old behaviour. See metadata.Catalog.Found for their keys.
func (n *Node) foundingSettings() []metadata.Change {
	return []metadata.Change{
		metadata.Change(auth.OpenSetting(n.cfg.Open)),
		metadata.DefaultGoalSetting(),
	}
}
