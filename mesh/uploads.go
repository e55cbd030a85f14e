package mesh

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/progress"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
)

// uploadSizeResponse is the home node's response to a forwarded upload request.
type uploadSizeResponse struct {
	Size int64 `json:"size"`
}

// uploadStartResponse is the response of a node that opened an upload for a draining or full member.
type uploadStartResponse struct {
	ID string `json:"id"`
}

// Start opens an upload. Its home is this node or, if this node is draining, another member. The
// upload's ID names the home; no other node keeps any state about the upload. See AdoptUpload for how
// the home can change.
func (b *Blobs) Start(ctx context.Context, repo string, alg digest.Algorithm) (string, error) {
	r := b.self.Members.Ring()
	b.peers.WarmUpLinks(ctx, r)
	if self, _ := r.Node(b.self.ID); self.Leaves {
		for _, n := range r.Rank(digest.FromString(repo)) {
			if n.ID == b.self.ID || n.Leaves || n.Down || n.Zone != b.self.Zone {
				continue
			}
			if id, err := b.startRemoteUpload(ctx, n.ID, repo, alg); err == nil {
				return id, nil
			}
			break // a local upload is better than a longer wait
		}
	}
	return b.startLocalUpload(ctx, repo, alg)
}

// startLocalUpload opens an upload on this disk, and appends this node's ID to the upload's ID.
func (b *Blobs) startLocalUpload(ctx context.Context, repo string, alg digest.Algorithm) (string, error) {
	id, err := b.local.Start(ctx, repo, alg)
	if err != nil {
		return "", err
	}
	return id + "." + b.self.ID, nil
}

func (b *Blobs) startRemoteUpload(ctx context.Context, node, repo string, alg digest.Algorithm) (string, error) {
	query := url.Values{"repo": {repo}, "algorithm": {alg.String()}}
	setChunkLength(ctx, query)
	body, err := b.peers.Call(ctx, b.self.Timeouts.Answer, peer.Request{Node: node, Path: "/uploads/?" + query.Encode()})
	if err != nil {
		return "", err
	}
	var s uploadStartResponse
	if err := json.Unmarshal(body, &s); err != nil || !strings.HasSuffix(s.ID, "."+node) {
		return "", oci.ErrUnavailable.Because("node %s names no upload", node).Wrap(err)
	}
	return s.ID, nil
}

// Append adds the bytes of r to the upload, on its home node.
func (b *Blobs) Append(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
	home, err := b.findUploadHome(u)
	if err != nil {
		return 0, err
	}
	if home.isLocal {
		return b.appendAtHome(ctx, home.Upload, off, r)
	}
	return b.forwardUpload(ctx, http.MethodPatch, home, url.Values{"off": {strconv.FormatInt(off, 10)}}, r)
}

// Size returns how many bytes of the upload have arrived.
func (b *Blobs) Size(ctx context.Context, u oci.Upload) (int64, error) {
	home, err := b.findUploadHome(u)
	if err != nil {
		return 0, err
	}
	if home.isLocal {
		return b.sizeAtHome(ctx, home.Upload)
	}
	return b.forwardUpload(ctx, http.MethodGet, home, nil, nil)
}

// Finish appends the bytes of r, commits the upload as the blob d, and replicates it. If too few
// copies can be made, the upload is still committed, and repeating the call retries the replication.
func (b *Blobs) Finish(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error) {
	home, err := b.findUploadHome(u)
	if err != nil {
		return 0, err
	}
	if home.isLocal {
		return b.finishAtHome(ctx, home.Upload, off, r, d)
	}
	query := url.Values{"off": {strconv.FormatInt(off, 10)}, "digest": {d.String()}}
	return b.forwardUpload(ctx, http.MethodPut, home, query, r)
}

// Cancel aborts the upload.
func (b *Blobs) Cancel(ctx context.Context, u oci.Upload) error {
	home, err := b.findUploadHome(u)
	if err != nil {
		return err
	}
	if home.isLocal {
		return b.cancelAtHome(ctx, home.Upload)
	}
	_, err = b.forwardUpload(ctx, http.MethodDelete, home, nil, nil)
	return err
}

// appendAtHome appends r to an upload whose home is this node. u.ID has no node suffix.
func (b *Blobs) appendAtHome(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
	return b.writeOrSpill(ctx, u, off, r, b.appendOnDisk, b.Append)
}

// appendOnDisk appends r to the local upload u, and follows the upload if it has moved.
func (b *Blobs) appendOnDisk(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
	size, err := b.local.Append(ctx, u, off, b.withStaging(ctx, u.ID, u.Repo, "", r))
	if moved, ok := followMove(u, err); ok {
		return b.Append(ctx, moved, off, r)
	}
	if moved, ok := b.moveIfTooLarge(ctx, u, "", err); ok {
		return b.Append(oci.WithChunkLength(ctx, -1), moved, off, r)
	}
	b.stagedUploads.abortIfDiscarded(u.ID, err)
	return size, err
}

// sizeAtHome returns the size of an upload whose home is this node, and follows the upload if it has moved.
// u.ID has no node suffix.
func (b *Blobs) sizeAtHome(ctx context.Context, u oci.Upload) (int64, error) {
	size, err := b.local.Size(ctx, u)
	if moved, ok := followMove(u, err); ok {
		return b.Size(ctx, moved)
	}
	return size, err
}

// finishAtHome completes an upload whose home is this node. u.ID has no node suffix.
func (b *Blobs) finishAtHome(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error) {
	if oci.ChunkLength(ctx) >= 0 { // the disk knows whether the blob can fit before it evicts
		return b.finishOnDisk(ctx, u, off, r, d)
	}
	atHome := func(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
		return b.finishOnDisk(ctx, u, off, r, d)
	}
	atOwner := func(ctx context.Context, u oci.Upload, off int64, r io.Reader) (int64, error) {
		return b.Finish(ctx, u, off, r, d)
	}
	return b.writeOrSpill(ctx, u, off, r, atHome, atOwner)
}

// finishOnDisk completes the local upload u, and replicates it as the blob d. It follows the upload if it has moved.
func (b *Blobs) finishOnDisk(ctx context.Context, u oci.Upload, off int64, r io.Reader, d digest.Digest) (int64, error) {
	b.reconciler.NotePush(d)
	size, err := b.local.Finish(ctx, u, off, b.withStaging(ctx, u.ID, u.Repo, d, r), d)
	if moved, ok := followMove(u, err); ok {
		return b.Finish(ctx, moved, off, r, d)
	}
	if moved, ok := b.moveIfTooLarge(ctx, u, d, err); ok {
		return b.Finish(oci.WithChunkLength(ctx, -1), moved, off, r, d)
	}
	if err != nil {
		b.stagedUploads.abortIfDiscarded(u.ID, err)
		return 0, err
	}
	return size, b.replicateStaged(ctx, d, u.Repo, b.stagedUploads.finish(u.ID, d))
}

// cancelAtHome cancels an upload whose home is this node, and follows the upload if it has moved. u.ID has no
// node suffix.
func (b *Blobs) cancelAtHome(ctx context.Context, u oci.Upload) error {
	err := b.local.Cancel(ctx, u)
	if moved, ok := followMove(u, err); ok {
		return b.Cancel(ctx, moved)
	}
	if err == nil {
		b.stagedUploads.abort(u.ID)
	}
	return err
}

// uploadHome is the node that holds an upload, with the upload's local ID on that node.
type uploadHome struct {
	oci.Upload
	node    string
	isLocal bool
}

// findUploadHome parses the upload's home, the node that stores it, from the upload's ID. If that node is
// down, the upload is reported as unknown, so that the client restarts it at once on another node.
func (b *Blobs) findUploadHome(u oci.Upload) (uploadHome, error) {
	id, node, hasNode := strings.CutLast(u.ID, ".")
	if !hasNode || id == "" || strings.Trim(id, "0123456789abcdef-") != "" {
		return uploadHome{}, oci.ErrUploadUnknown
	}
	h := uploadHome{Upload: oci.Upload{Repo: u.Repo, ID: id}, node: node}
	h.isLocal = h.node == b.self.ID
	if h.isLocal {
		return h, nil
	}
	// The ID comes from the client, so it may become a URL's host only if it names a member.
	if _, member := b.self.Members.Ring().Node(h.node); !member {
		return uploadHome{}, oci.ErrUploadUnknown
	}
	if b.self.Members.Down(h.node) {
		return uploadHome{}, oci.ErrUploadUnknown.Because("the node that held it is down")
	}
	return h, nil
}

// forwardUpload sends an upload request to the upload's home, and returns the upload's size from the
// response. body may be nil.
func (b *Blobs) forwardUpload(ctx context.Context, method string, h uploadHome, query url.Values, body io.Reader) (int64, error) {
	b.self.Stats.Update(func(s *Stats) { s.UploadsForwarded++ })
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if query == nil {
		query = url.Values{}
	}
	query.Set("repo", h.Repo)
	setChunkLength(ctx, query)
	to := "https://" + h.node + "/uploads/" + url.PathEscape(h.ID) + "?" + query.Encode()
	req, err := http.NewRequestWithContext(ctx, method, to, nil)
	if err != nil {
		return 0, oci.ErrUploadUnknown.Wrap(err)
	}
	size, stall, answer := int64(0), b.self.Timeouts.Answer, time.Nanosecond // without a body, time out at the first check after stall
	if method == http.MethodPut {
		// The home responds only after replicating the blob, so there is no timeout as long as the
		// home is up.
		answer = 0
	}
	if body != nil {
		size = -1
		stall = b.self.Timeouts.Stall
		answer = 0
	}
	timeouts := peers.SendTimeouts{Stall: stall, Answer: answer, IsPeerDown: func() bool { return b.self.Members.Down(h.node) }}
	if method == http.MethodPut && b.self.HasOtherZones() {
		timeouts.OnSlow = func() { progress.Advance(ctx) } // the home may wait for a link, and fails by itself if that stalls
	}
	if home, _ := b.self.Members.Ring().Node(h.node); body != nil && b.bucket.ServesZone(home.Zone) {
		timeouts.ExtraStall = oci.RoomTimeout // the home reads nothing while it waits for a save
	}
	out := peers.NewOutgoingBody(body, timeouts, cancel)
	out.Counter = b.links.SetCauseHeader(req.Header, h.node, CausePush)
	resp, err := b.peers.DoWithBody(req, out, size, true)
	_, bodyErr := out.Finish()
	if err != nil {
		return 0, b.forwardingError(h, err, bodyErr)
	}
	return readUploadSize(resp)
}

// setChunkLength passes the announced length of a client's body on to a peer.
func setChunkLength(ctx context.Context, query url.Values) {
	if length := oci.ChunkLength(ctx); length > 0 {
		query.Set("length", strconv.FormatInt(length, 10))
	}
}

// contextWithChunkLength returns the context of a peer's request, with the length from setChunkLength.
func contextWithChunkLength(r *http.Request) context.Context {
	length, _ := strconv.ParseInt(r.URL.Query().Get("length"), 10, 64) // 0 means unknown
	return oci.WithChunkLength(r.Context(), length)
}

// forwardingError returns the client's error for a forwarded request that got no response. It blames
// the client if its body failed or it disconnected, and otherwise the home. Either way the home
// keeps the bytes that it received.
func (b *Blobs) forwardingError(h uploadHome, err, bodyErr error) error {
	if bodyErr != nil {
		return oci.ErrUploadInvalid.Because("the body ended early").Wrap(bodyErr)
	}
	if errors.Is(err, context.Canceled) { // the client disconnected
		return oci.ErrUploadInvalid.Wrap(err)
	}
	return oci.ErrUnavailable.Because("the node that holds the upload does not answer").Wrap(fmt.Errorf("node %s: %w", h.node, err))
}

// readUploadSize returns the size in the home's response to a forwarded request, and closes the
// body.
func readUploadSize(resp *http.Response) (int64, error) {
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return 0, peers.DecodeError(resp)
	}
	var p uploadSizeResponse
	if err := json.NewDecoder(io.LimitReader(resp.Body, peers.MaxMessageSize)).Decode(&p); err != nil {
		return 0, oci.ErrUnavailable.Wrap(err)
	}
	return p.Size, nil
}
