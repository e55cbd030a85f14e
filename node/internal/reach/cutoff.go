package reach

// IsCutOff reports whether this node can connect to no other voter that is up, not even through a relay, or none of
// them can connect to it.
func (m *Monitor) IsCutOff() bool {
	view := m.View()
	m.mu.Lock()
	defer m.mu.Unlock()
	var voters, brokenOut, brokenIn int
	for id, l := range m.links {
		if !l.member.IsVoter || !l.member.IsUp {
			continue
		}
		voters++
		if l.isBroken() && l.relay == "" {
			brokenOut++
		}
		if view.IsBroken(id, m.cfg.ID) {
			brokenIn++
		}
	}
	return voters > 0 && (brokenOut == voters || brokenIn == voters)
}
