package prefetch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	upstreamqueue "github.com/flotilla-registry/flotilla/mesh/upstream/queue"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// FetchPath is the peer route at which a member asks another to fetch blobs for its zone.
const FetchPath = "/node/fetch"

const (
	maxFetchRequestSize = 1 << 20                    // bytes
	maxQueuedBlobs      = MaxImageParts              // further blobs are dropped
	parallelBlobFetches = upstreamqueue.MaxTransfers // which wait for their turn, or run
)

// fetchRequest is the body of a request to FetchPath. It is neither stored nor retried: a
// pipeline that is still waiting sends it again.
type fetchRequest struct {
	Repo    string          `json:"repo"`
	Digests []digest.Digest `json:"digests"`
	// Sizes has those of Digests, in bytes. Version 0.10 sends none, and its blobs count as large.
	Sizes []int64 `json:"sizes,omitempty"`
}

// FetchAt implements api.Sites. Each missing blob is fetched by the live node that coordinates
// the zone's downloads of it.
func (s *Service) FetchAt(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) error {
	if err := s.checkZoneExists(zone); err != nil {
		return err
	}
	missing, err := s.listMissingBlobs(ctx, repo, ref, platform, zone)
	if err != nil {
		return err
	}
	ring := s.cfg.Members.Ring()
	blobsByNode := map[string][]admin.ImagePart{}
	for _, blob := range missing {
		for _, node := range ring.Head(blob.Digest, zone) {
			if !node.Down && !node.Leaves {
				blobsByNode[node.ID] = append(blobsByNode[node.ID], blob)
				break
			}
		}
	}
	if len(blobsByNode) == 0 && len(missing) > 0 {
		return oci.ErrUnavailable.Because(reasonZoneDown)
	}
	for id, blobs := range blobsByNode {
		request := fetchRequest{Repo: repo}
		for _, blob := range blobs {
			request.Digests = append(request.Digests, blob.Digest)
			request.Sizes = append(request.Sizes, blob.Size)
		}
		if id == s.cfg.ID {
			s.enqueueBlobs(request)
		} else if err := peer.Call(ctx, s.cfg.Client, peer.Request{Node: id, Path: FetchPath, JSON: request}, nil); err != nil {
			return oci.ErrUnavailable.Because("%s did not begin to fetch the image", s.cfg.memberNames()[id].Name).Wrap(err)
		}
	}
	return nil
}

// listMissingBlobs returns the blobs of an image and its attachments that zone lacks. For a mirrored image it
// first fetches the manifests from the upstream. If that fails, it uses the manifests that the mesh has,
// unless they omit a selected platform.
func (s *Service) listMissingBlobs(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform, zone string) (missing []admin.ImagePart, err error) {
	refs := []oci.Reference{ref}
	var fetchErr error
	if s.cfg.Mirror.Wants(repo) {
		var f *manifestFetcher
		var root digest.Digest
		f, root, fetchErr = s.fetchManifests(ctx, repo, ref, platform, upstreamTimeout)
		if root != "" {
			refs[0] = oci.Reference{Digest: root}
		}
		for _, d := range f.moving { // the mesh's tags do not lead to these yet
			refs = append(refs, oci.Reference{Digest: d})
		}
	}
	for _, ref := range refs {
		location, err := s.WhereFor(ctx, repo, ref, platform)
		if isFetchFailure := errors.As(fetchErr, new(*oci.Error)); isFetchFailure && (oci.IsManifestUnknown(err) || len(location.Absent()) > 0) {
			if errors.Is(fetchErr, oci.ErrDenied) { // the refusal is about the mesh's account, not the client's
				return nil, oci.ErrUnavailable.Because("%s", mirror.SummarizeError(fetchErr))
			}
			return nil, fetchErr
		}
		if err != nil {
			return nil, err
		}
		for _, part := range location.Parts {
			if part.State == admin.PartPlaced && len(part.Holders[zone]) == 0 {
				missing = append(missing, part)
			}
		}
	}
	return missing, nil
}

// checkZoneExists returns ErrNotFound unless the zone has a member.
func (s *Service) checkZoneExists(zone string) error {
	var zones []string
	for _, m := range s.cfg.Catalog.Members() {
		if m.Zone == zone {
			return nil
		}
		zones = append(zones, m.Zone)
	}
	slices.Sort(zones)
	return oci.ErrNotFound.Because("no member is in zone %.80q; there are: %s", zone, strings.Join(slices.Compact(zones), ", "))
}

// FetchHandler serves FetchPath. writeError sends an error to the peer.
func (s *Service) FetchHandler(writeError func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var request fetchRequest
		if err := json.NewDecoder(io.LimitReader(r.Body, maxFetchRequestSize)).Decode(&request); err != nil {
			writeError(w, oci.ErrUnsupported.Because("not a list of blobs").Wrap(err))
			return
		}
		for _, d := range request.Digests {
			if _, err := oci.ParseDigest(d.String()); err != nil {
				writeError(w, err)
				return
			}
		}
		s.enqueueBlobs(request)
	}
}

func (s *Service) enqueueBlobs(request fetchRequest) {
	for i, d := range request.Digests {
		t := task{kind: taskBlob, repo: request.Repo, digest: d}
		if i < len(request.Sizes) {
			t.size = request.Sizes[i]
		}
		s.queue.addWithLimit(t, maxQueuedBlobs)
	}
}

// fetchRequestedBlob caches the blob of a taskBlob on this node, and logs a failure. It always returns nil,
// because such a task is not retried.
func (w *worker) fetchRequestedBlob(ctx context.Context, t task, _ bool) error {
	size := cmp.Or(max(t.size, 0), upstreamqueue.UnknownSize)
	turn := upstreamqueue.Request{Priority: upstreamqueue.Background, Kind: upstreamqueue.Blob, Size: size}
	release, err := w.fetchTurns.Admit(ctx, turn)
	if err != nil {
		return nil // the node is stopping
	}
	defer release()

	if err := w.cacheBlob(ctx, t.repo, t.digest); err != nil && ctx.Err() == nil {
		w.cfg.Log.Info("could not fetch a blob that this zone was asked to have", "repository", t.repo, "digest", t.digest, "error", err)
	}
	return nil
}

// cacheBlob makes a cached copy on this node, without a link. A mirrored blob is opened first, as
// for a client, because the mesh may not have it yet.
func (w *worker) cacheBlob(ctx context.Context, repo string, d digest.Digest) error {
	if w.cfg.isMirrored(repo) {
		f, _, err := w.cfg.Mirror.Open(ctx, repo, d, oci.Read{})
		if err != nil {
			return err
		}
		_ = f.Close()
	}
	return w.cfg.Blobs.Fetch(ctx, repo, d)
}
