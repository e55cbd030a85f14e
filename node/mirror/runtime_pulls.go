package mirror

import (
	"cmp"
	"context"
	"net/http"
	"runtime"
	"slices"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
)

// A container runtime that has an image asks only for its manifest when it starts a container. That request
// therefore counts as a pull of the whole image: its cached blobs are used, and missing ones are fetched.

const (
	touchPath       = "/node/mirror/touch" // takes the digests of blobs that were used
	maxTouchedBlobs = 500
)

// NoteRuntimePull records that a container runtime has requested the manifest d. It does not block.
func (m *Mirror) NoteRuntimePull(ctx context.Context, repo string, d digest.Digest) {
	u, name, err := m.upstreamFor(repo)
	if err != nil || m.Touch == nil {
		return
	}
	key := reference{repo, d.String()}
	m.localTouches.TryStart(ctx, m.background, key, func(ctx context.Context) {
		for _, blob := range m.listUnlinkedBlobs(ctx, repo, d) {
			m.Touch(blob)
		}
	})
	m.runtimePulls.TryStart(ctx, m.background, key, func(ctx context.Context) {
		if !backoff.Sleep(ctx, cmp.Or(m.RuntimePullDelay, 2*m.Pause)) {
			return
		}
		m.touchOnHolders(ctx, m.listUnlinkedBlobs(ctx, repo, d))
		if !u.IsOnline() {
			return
		}
		if err := m.completeResolvedImage(ctx, u, lookupRequest{Repo: repo, Name: name, Pulled: pulledLayer}, d); err != nil {
			m.Log.Debug("an image that a runtime has resolved stays incomplete", "repository", repo, "digest", d, "error", err)
		}
	})
}

// listUnlinkedBlobs returns the blobs of an image that eviction may take.
func (m *Mirror) listUnlinkedBlobs(ctx context.Context, repo string, root digest.Digest) (blobs []digest.Digest) {
	parts, _ := m.checkLinks(ctx, repo, root, oci.WalkFilter{SkipAttestations: true}) // a partial result is still useful
	for _, b := range parts.MissingBlobs() {
		blobs = append(blobs, b.Digest)
	}
	return blobs[:min(len(blobs), maxTouchedBlobs)]
}

// touchOnHolders marks the other members' copies of blobs as used.
func (m *Mirror) touchOnHolders(ctx context.Context, blobs []digest.Digest) {
	if len(blobs) == 0 || m.Locate == nil {
		return
	}
	holders, _ := m.locateBlobs(ctx, blobs)
	byNode := map[string][]digest.Digest{}
	for blob, ids := range holders {
		for _, id := range ids {
			byNode[id] = append(byNode[id], blob)
		}
	}
	delete(byNode, m.ID)
	for id, held := range byNode {
		ctx, cancel := context.WithTimeout(ctx, locateTimeout)
		_ = peer.Call(ctx, m.Client, peer.Request{Node: id, Path: touchPath, JSON: held}, nil) // the next pull repeats it
		cancel()
	}
}

// serveTouch returns the handler of touchPath.
func (m *Mirror) serveTouch(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var blobs []digest.Digest
		if err := decodeRequest(r, &blobs); err != nil {
			refuse(w, err)
			return
		}
		for _, blob := range blobs {
			if m.Touch != nil && blob.Validate() == nil {
				m.Touch(blob)
			}
		}
	}
}

// completeResolvedImage sends report to the coordinator, unless some platform of root is complete. The request for an index
// does not tell the runtime's platform. Unless the mesh has the manifest of exactly one, it assumes this node's.
func (m *Mirror) completeResolvedImage(ctx context.Context, u *upstreamConfig, report lookupRequest, root digest.Digest) error {
	filter := oci.WalkFilter{SkipAttestations: true}
	view, err := m.inspectCache(ctx, report.Repo, root, filter)
	if err != nil || slices.ContainsFunc(view.images, isComplete) {
		return err
	}
	if len(view.images) != 1 {
		filter.Platforms = []v1.Platform{{OS: "linux", Architecture: runtime.GOARCH}}
		if err := m.Want(ctx, report.Repo, oci.Reference{Digest: root}, &filter.Platforms[0]); err != nil {
			return err
		}
		if view, err = m.inspectCache(ctx, report.Repo, root, filter); err != nil || len(view.images) == 0 {
			return err
		}
	}
	report.Reference = view.images[0].Digest.String()
	_, err = m.askCoordinator(ctx, u, report)
	return err
}
