package mesh

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// uploadMover is the part of Local that moves empty uploads to another node.
type uploadMover interface {
	// MoveUpload records that the unused upload u continues under the ID to, and returns the ID that is
	// recorded. Later requests for u fail with a movedUploadError.
	MoveUpload(u oci.Upload, to string) (string, error)
}

// movedUploadError is the error of Local for an upload that has moved.
type movedUploadError interface {
	error
	MovedTo() string
}

// followMove returns the upload that continues u, if err says that u has moved.
func followMove(u oci.Upload, err error) (moved oci.Upload, ok bool) {
	if e, ok := errors.AsType[movedUploadError](err); ok {
		return oci.Upload{Repo: u.Repo, ID: e.MovedTo()}, true
	}
	return oci.Upload{}, false
}

// AdoptUpload makes this node the home of an upload that has no bytes yet, so that the first body need
// not be forwarded. A load balancer usually sends it to another node than the request that started the
// upload. It returns the upload under which to continue: u itself, if that cannot move.
//
// The new upload has a new ID. The old ID stays valid, because a client may miss the response that
// names the new one: the old home forwards its requests.
func (b *Blobs) AdoptUpload(ctx context.Context, u oci.Upload) oci.Upload {
	home, err := b.findUploadHome(u)
	if err != nil || home.isLocal || b.peers.IsUnresponsive(home.node) || b.refuseIfDraining() != nil {
		return u
	}
	localID, err := b.local.Start(ctx, u.Repo, digest.SHA256)
	if err != nil {
		return u // the home may have the room that this node lacks
	}
	own := localID + "." + b.self.ID
	query := url.Values{"repo": {u.Repo}, "to": {own}}
	body, err := b.peers.Call(ctx, b.self.Timeouts.Answer,
		peer.Request{Node: home.node, Path: "/uploads/" + url.PathEscape(home.ID) + "/move?" + query.Encode()})
	var moved uploadStartResponse
	switch {
	case err == nil && json.Unmarshal(body, &moved) == nil && moved.ID != "":
		u.ID = moved.ID
	case peer.StatusCode(err) == 0:
		return u // the home may have recorded the move, so the new upload stays until it expires
	}
	if u.ID == own {
		b.self.Stats.Update(func(s *Stats) { s.UploadsAdopted++ })
	} else {
		_ = b.local.Cancel(context.WithoutCancel(ctx), oci.Upload{Repo: u.Repo, ID: localID}) // otherwise it expires
	}
	return u
}

// moveIfTooLarge moves the local upload u to an owner that has room, if refusal says that its first chunk does
// not fit on this disk. d is "" if the client has not named the digest. Only an upload that nothing was written
// to can move, so the chunk is still unread. The caller sends it on without its length, which rules out a
// second move.
func (b *Blobs) moveIfTooLarge(ctx context.Context, u oci.Upload, d digest.Digest, refusal error) (moved oci.Upload, ok bool) {
	if !errors.Is(refusal, oci.ErrDiskFull) || oci.ChunkLength(ctx) < 0 {
		return oci.Upload{}, false
	}
	if size, err := b.local.Size(ctx, u); err != nil || size > 0 {
		return oci.Upload{}, false
	}
	for _, node := range b.listOtherLiveOwners(cmp.Or(d, digest.FromString(u.ID))) {
		id, err := b.startRemoteUpload(ctx, node, u.Repo, digest.SHA256)
		if err != nil {
			continue
		}
		recorded, err := b.local.MoveUpload(u, id)
		if recorded != id {
			_ = b.Cancel(ctx, oci.Upload{Repo: u.Repo, ID: id}) // otherwise it expires
		}
		return oci.Upload{Repo: u.Repo, ID: recorded}, err == nil
	}
	return oci.Upload{}, false
}

// listOtherLiveOwners returns the IDs of d's owners that can take an upload from this node, its own zone first.
func (b *Blobs) listOtherLiveOwners(d digest.Digest) []string {
	var near, far []string
	for _, n := range b.self.Members.Ring().Owners(d) {
		switch {
		case n.ID == b.self.ID || n.Down || n.Leaves:
		case n.Zone == b.self.Zone:
			near = append(near, n.ID)
		default:
			far = append(far, n.ID)
		}
	}
	return append(near, far...)
}

// serveUploadHandover handles a peer's request to take over an upload of this node (see AdoptUpload). It
// responds with the ID under which the upload continues.
func (b *Blobs) serveUploadHandover(w http.ResponseWriter, r *http.Request) error {
	const maxUploadIDLength = 128
	query := r.URL.Query()
	to := oci.Upload{Repo: query.Get("repo"), ID: query.Get("to")}
	if next, err := b.findUploadHome(to); err != nil || next.isLocal || next.node != peer.Caller(r.Context()) ||
		len(to.ID) > maxUploadIDLength {
		return oci.ErrUploadInvalid.Because("an upload can move only to the live member that asks for it")
	}
	id, err := b.local.MoveUpload(oci.Upload{Repo: to.Repo, ID: r.PathValue("id")}, to.ID)
	if err != nil {
		return err
	}
	return peers.WriteJSON(w, uploadStartResponse{ID: id})
}
