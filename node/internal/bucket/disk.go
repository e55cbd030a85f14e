package bucket

import (
	"context"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// Disk holds this node's blobs. disk.Store implements it.
type Disk interface {
	Room() (int64, error)
	StoredBytes(ctx context.Context) (int64, error)
	Pressure() disk.Pressure
	RetryEvictions()
}

// measureCapacity returns how many bytes of blobs this node can hold, including those that it has. It counts nothing that
// the disk fails to report.
func (s *Service) measureCapacity(ctx context.Context) int64 {
	room, _ := s.cfg.Disk.Room()
	stored, _ := s.cfg.Disk.StoredBytes(ctx)
	return max(0, room+stored)
}

// measureRoom returns how many more bytes this node can take, if it evicts its cache.
func (s *Service) measureRoom() int64 {
	room, _ := s.cfg.Disk.Room() // 0 after an error
	return room + s.cfg.MeasureCache()
}

// MeasureDiskPressure omits a refused write for which a save has made room, or is about to.
func (s *Service) MeasureDiskPressure() disk.Pressure {
	p := s.cfg.Disk.Pressure()
	if p.Refused == 0 || s.findRelieving("") == nil {
		return p
	}
	if p.Refused <= s.measureRoom() || s.ExplainFullDisk(oci.ErrDiskFull) == nil {
		p.Refused = 0
	}
	return p
}

// wakeRepairAndEviction is called when the homes of saved blobs may have changed.
func (s *Service) wakeRepairAndEviction() {
	s.cfg.Disk.RetryEvictions()
	s.cfg.WakeRepair()
	backoff.Wake(s.returnDue)
}
