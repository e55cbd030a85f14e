package admin

// RemovedNode is a former member that a failover has removed while it was out of reach. It may still run, with its own copy
// of the registry.
type RemovedNode struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Zone    string `json:"zone"`
	Address string `json:"address"` // of its peer port
	// HasOtherSecret says that a node with another secret has answered at Address.
	HasOtherSecret bool `json:"otherSecret,omitempty"`
}

// DescribeRemovedNodes returns the warning about s.RemovedNodes, or "" if there are none.
func (s Status) DescribeRemovedNodes() string {
	var names, refusing []string
	for _, n := range s.RemovedNodes {
		names = append(names, n.Name)
		if n.HasOtherSecret {
			refusing = append(refusing, n.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}

	text := listAll(names) + chooseForm(len(names), " was", " were") + " removed by a failover, and may still run"
	if len(refusing) > 0 {
		text += ": a node with another secret has answered in place of " + listAll(refusing) + ", so the registry may be split"
	}
	return text
}
