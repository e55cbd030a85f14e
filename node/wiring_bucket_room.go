package node

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/node/disk"
)

// letWritesWait makes the requests that may store blobs wait for a save into the bucket if a disk is full. Pulls never wait.
func (n *Node) letWritesWait(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			if waiter := n.bucket.RoomWaiter(); waiter != nil {
				r = r.WithContext(oci.WithRoomWaiter(r.Context(), waiter))
			}
		}
		next.ServeHTTP(w, r)
	})
}

// checkBlobDisk is disk.Store.Full, except that a disk which a save is about to relieve is not full.
func (n *Node) checkBlobDisk() error { return n.bucket.ExplainFullDisk(n.disk.Full()) }

// measureDiskPressure omits a refused write for which a save has made room, or is about to.
func (n *Node) measureDiskPressure() disk.Pressure {
	p := n.disk.Pressure()
	if p.Refused == 0 || !n.bucket.ServesZone(n.cfg.Zone) {
		return p
	}
	if p.Refused <= n.measureBlobRoom() || n.bucket.ExplainFullDisk(oci.ErrDiskFull) == nil {
		p.Refused = 0
	}
	return p
}

// measureBlobRoom returns the bytes that are free, or only cached as of the last reconcile pass.
func (n *Node) measureBlobRoom() int64 {
	room, _ := n.disk.Room() // 0 after an error
	return room + n.blobs.Health().CacheBytes
}

// wakeRepairAndEviction is called when the homes of saved blobs may have changed.
func (n *Node) wakeRepairAndEviction() {
	n.disk.RetryEvictions()
	n.blobs.Wake()
}
