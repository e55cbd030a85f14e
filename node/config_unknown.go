package node

import (
	"fmt"
	"strings"
)

// refuseFirstStartWithUnknownSettings keeps a new node from starting without a setting that was misspelt. A member
// starts regardless, so that neither an upgrade nor the way back stops it.
func (n *Node) refuseFirstStartWithUnknownSettings() error {
	if len(n.cfg.UnknownSettings) == 0 || n.dataDir.CurrentState().MeshID() != "" {
		return nil
	}
	return fmt.Errorf("%w: %s", ErrConfig, strings.Join(n.cfg.UnknownSettings, "\n"))
}

func (n *Node) unknownSettingWarnings() (lines []string) {
	for _, setting := range n.cfg.UnknownSettings {
		lines = append(lines, "a setting of this node has no effect: "+setting)
	}
	return lines
}
