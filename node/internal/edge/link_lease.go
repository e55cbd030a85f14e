package edge

func (s *Site) isUnmetered() bool { return false }
