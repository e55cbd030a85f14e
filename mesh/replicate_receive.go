package mesh

import (
	"errors"
	"net/http"
	"slices"
	"strconv"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/download"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// progressHeader, on a 202 response to a PUT, tells how many bytes of the blob the receiver has
// downloaded from another source.
const progressHeader = "Flotilla-Reached"

// servePutCopy handles a PUT that offers a copy of a blob. The body is not requested if the blob is
// already here or being downloaded. An existing copy is marked as used, which keeps it from being
// deleted during the push. A draining node neither accepts nor confirms copies, because it may be
// gone afterwards.
func (b *Blobs) servePutCopy(w http.ResponseWriter, r *http.Request) error {
	d, err := oci.ParseDigest(r.PathValue("digest"))
	if err != nil {
		return err
	}
	stagedID := r.Header.Get(stagedHeader)
	staged, onward := b.stagedCopies.take(stagedID)
	defer b.stagedCopies.discard(staged)
	if err := b.refuseIfDraining(); err != nil {
		return err
	}
	if repair, _ := download.ParseRepairHeader(r); !repair {
		b.reconciler.NotePush(d)
	}
	status := http.StatusOK
	switch _, held := b.local.Touch(d); {
	case held:
	case stagedID != "":
		err = b.commitStagedCopy(w, r, staged, d)
		if errors.Is(err, oci.ErrDigestInvalid) {
			b.discardDamagedCopies(r.Context(), onward, d)
		}
		status = http.StatusCreated
	case r.ContentLength == 0 && d != d.Algorithm().FromBytes(nil):
		err = b.downloads.AnswerEmptyOffer(r, d)
	default:
		err = b.downloads.ReceiveCopy(w, r, d)
		status = http.StatusCreated
	}
	if errors.Is(err, download.ErrRunning) {
		w.Header().Set(progressHeader, strconv.FormatInt(b.downloads.ReceivedBytes(d), 10))
		err, status = nil, http.StatusAccepted
	}
	if err == nil {
		// Check again: a drain that started meanwhile may have scanned the disk before the copy
		// arrived. Any scan that starts after this check finds the copy.
		err = b.refuseIfDraining()
	}
	if err != nil {
		return err
	}
	if status != http.StatusAccepted {
		b.relayCopy(r, w.Header(), d, onward)
	}
	w.WriteHeader(status)
	return nil
}

// refuseIfDraining returns an error if this node is draining.
func (b *Blobs) refuseIfDraining() error {
	if self, _ := b.self.Members.Ring().Node(b.self.ID); self.Leaves {
		return oci.ErrUnavailable.Because("this node is being drained")
	}
	return nil
}

// relayCopy starts sending the local copy to the nodes of this zone that the request lists, and
// lists them in the response header. If no placement slot is free, it relays nothing, and the sender
// must send those copies itself.
//
// Only the first of these nodes gets the copy from here, and relays it in turn. An entry node has all layers of an image,
// and clients that pull at once would wait for three copies of each on its link. onward may already have
// carried the bytes.
func (b *Blobs) relayCopy(r *http.Request, answer http.Header, d digest.Digest, onward stagedUpload) {
	named := splitIDs(r.Header.Get(relayHeader))
	if len(named) == 0 {
		return
	}
	var targets, fallbacks []ring.Node
	members := b.self.Members.Ring()
	homes := members.Place(d, refuseIfDown).Homes
	for _, n := range members.Rank(d) {
		if n.Zone == b.self.Zone && n.ID != b.self.ID && !n.Down {
			if slices.Contains(named, n.ID) {
				targets = append(targets, n)
			} else if !peers.ContainsNode(homes, n.ID) { // another home gets its copy anyway, so it replaces none
				fallbacks = append(fallbacks, n)
			}
		}
	}
	if len(targets) == 0 {
		return
	}
	select {
	case b.placementSlots <- struct{}{}:
	default:
		return
	}
	first := slices.Concat(onward.entryNodes(targets), targets)[0]
	p := b.newPlacement(d, targets, fallbacks, first)
	p.staged = onward
	if repair, cause := download.ParseRepairHeader(r); repair {
		p.isRepair = true
		p.cause = cause
	}
	answer.Set(relayHeader, joinIDs(targets))
	p.start(r.Context())
}
