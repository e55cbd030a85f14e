package gossip

// SetRoster sets the members of the mesh and the number of copies per blob.
//
// Deprecated: Use [Members.SetRosterAndGoal].
func (m *Members) SetRoster(roster []RosterMember, replicas int) {
	m.SetRosterAndGoal(roster, replicas, false)
}
