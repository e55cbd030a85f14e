package bucket

// IsUnreachable reports whether this node's last request for the marker has failed, as without a key or a route. It sends
// no request. A marker that is absent or foreign does not count, because all nodes see the same.
func (s *Service) IsUnreachable() bool {
	t := s.current()
	if t == nil {
		return false
	}
	last := t.announced.Load()
	return last != nil && last.State == markerFailed
}
