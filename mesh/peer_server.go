package mesh

import (
	"io"
	"maps"
	"net/http"
	"strconv"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/internal/deltas"
	"github.com/flotilla-registry/flotilla/mesh/internal/peers"
	"github.com/flotilla-registry/flotilla/mesh/internal/reconcile"
)

// PeerHandler serves /blobs/ and /uploads/ to other members. The caller must authenticate each
// request, see peer.WithCaller.
func (b *Blobs) PeerHandler() http.Handler {
	routes := map[string]func(http.ResponseWriter, *http.Request) error{
		"PUT /blobs/{digest}":           b.servePutCopy,
		"POST /blobs/holdings":          b.reconciler.ServeHoldings,
		"GET /blobs/fingerprints":       b.serveFingerprint,
		"GET /blobs/recent":             b.deltas.ServeRecentLayers,
		"POST " + deltas.FeedPath:       b.deltas.ServeFeed,
		"PATCH /blobs/staged/{id}":      b.serveStageStream,
		"POST /blobs/staged/stop":       b.serveStageStop,
		"GET " + peers.SpeedProbePath:   b.peers.ServeDownlinkProbe,
		"POST " + peers.SpeedProbePath:  peers.ServeUplinkProbe,
		"POST /blobs/wake":              b.reconciler.ServeWake,
		"POST " + reconcile.StandInPath: b.reconciler.ServeStandIn,
		"POST /blobs/silence":           b.silentZones.ServeNotice,
		"POST /blobs/allowance":         b.links.ServeAllowance,
		"GET /blobs/health":             b.serveHealth,
		"GET /blobs/transfers":          b.serveTransfers,
		"GET /blobs/garbage":            b.reconciler.ServeGarbage,
		"POST /uploads/{$}":             b.serveUploadStart,
		"POST /uploads/{id}/move":       b.serveUploadHandover,
		"PATCH /uploads/{id}":           b.uploadHandler(b.appendLocalUpload),
		"GET /uploads/{id}":             b.uploadHandler(b.localUploadSize),
		"PUT /uploads/{id}":             b.uploadHandler(b.finishLocalUpload),
		"DELETE /uploads/{id}":          b.uploadHandler(b.cancelLocalUpload),
	}
	maps.Copy(routes, b.downloads.Routes())
	mux := http.NewServeMux()
	for pattern, serve := range routes {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := serve(w, r); err != nil {
				peers.WriteError(w, err)
			}
		})
	}
	return mux
}

// uploadHandler turns an operation on a local upload into a handler for forwarded requests.
func (b *Blobs) uploadHandler(do func(r *http.Request, u oci.Upload) (int64, error)) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, r *http.Request) error {
		r.Body = b.links.LimitRequestBody(w, r, io.NopCloser(r.Body), func() Cause { return CausePush })
		size, err := do(r, oci.Upload{Repo: r.URL.Query().Get("repo"), ID: r.PathValue("id")})
		_ = r.Body.Close() // ends the keep-alives, in case the body is still being forwarded to a new home
		if err != nil {
			return err
		}
		return peers.WriteJSON(w, uploadSizeResponse{Size: size})
	}
}

// serveUploadStart opens an upload on behalf of a draining member.
func (b *Blobs) serveUploadStart(w http.ResponseWriter, r *http.Request) error {
	query := r.URL.Query()
	id, err := b.startLocalUpload(contextWithChunkLength(r), query.Get("repo"), digest.Algorithm(query.Get("algorithm")))
	if err != nil {
		return err
	}
	return peers.WriteJSON(w, uploadStartResponse{ID: id})
}

func (b *Blobs) appendLocalUpload(r *http.Request, u oci.Upload) (int64, error) {
	off, err := parseUploadOffset(r)
	if err != nil {
		return 0, err
	}
	return b.appendAtHome(contextWithChunkLength(r), u, off, r.Body)
}

func (b *Blobs) localUploadSize(r *http.Request, u oci.Upload) (int64, error) {
	return b.sizeAtHome(r.Context(), u)
}

func (b *Blobs) finishLocalUpload(r *http.Request, u oci.Upload) (int64, error) {
	off, err := parseUploadOffset(r)
	if err != nil {
		return 0, err
	}
	d, err := oci.ParseDigest(r.URL.Query().Get("digest"))
	if err != nil {
		return 0, err
	}
	return b.finishAtHome(contextWithChunkLength(r), u, off, r.Body, d)
}

func (b *Blobs) cancelLocalUpload(r *http.Request, u oci.Upload) (int64, error) {
	return 0, b.cancelAtHome(r.Context(), u)
}

func parseUploadOffset(r *http.Request) (int64, error) {
	off, err := strconv.ParseInt(r.URL.Query().Get("off"), 10, 64)
	if err != nil {
		return 0, oci.ErrUploadInvalid.Because("offset %.40q", r.URL.Query().Get("off"))
	}
	return off, nil
}
