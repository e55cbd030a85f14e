package gossip

// ID returns this node's UUID.
func (m *Members) ID() string { return m.id }
