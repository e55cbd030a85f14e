package node

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/oci"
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
