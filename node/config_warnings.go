package node

import (
	"fmt"

	"github.com/flotilla-registry/flotilla/metadata"
)

// ignoredFlagWarnings returns a warning for each flag that does not have its expected effect, mostly
// because the mesh was created with another value.
func ignoredFlagWarnings(cfg Config, c metadata.Cluster) (lines []string) {
	if cfg.Replicas != c.Replicas && cfg.Replicas != Defaults().Replicas {
		lines = append(lines, fmt.Sprintf("--replicas %d has no effect: the mesh keeps %d copies of each blob; to change that, use flotilla settings set copies", cfg.Replicas, c.Replicas))
	}
	if cfg.AllowSparse && !c.AllowSparse {
		lines = append(lines, "--allow-sparse has no effect: the mesh was created without it")
	}
	if cfg.Zone == "outside" {
		lines = append(lines, "--zone outside: traffic from upstreams has the same name, and is counted and limited together with that of this zone; choose another name")
	}
	return lines
}

// warnOfIgnoredFlags logs ignoredFlagWarnings. Call it after the node has joined its mesh.
func (n *Node) warnOfIgnoredFlags() {
	for _, line := range ignoredFlagWarnings(n.cfg, n.catalog.Cluster()) {
		n.log.Warn(line)
	}
}
