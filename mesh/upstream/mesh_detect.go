package upstream

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// meshDetector records whether the registry's last response came from a flotilla mesh. The zero
// value is ready to use.
type meshDetector struct {
	isKnown, isMesh atomic.Bool
	// hasSeenMesh stays set, because a name that is being moved can lead to a mesh and to another registry in turn.
	hasSeenMesh atomic.Bool
}

// maxMeshProbes is how often IsMesh asks while a load balancer answers for a node that is down.
const maxMeshProbes = 3

// update records whether resp shows the upstream to be a mesh. It ignores a proxy's errors, which say nothing
// about the registry behind the proxy. Otherwise the restart of one upstream node would cause the next layer
// to be transferred whole instead of as a delta.
func (s *meshDetector) update(resp *http.Response) {
	status := resp.StatusCode
	isGatewayError := status >= http.StatusBadGateway && status <= http.StatusGatewayTimeout
	if !isFromMesh(resp) && (isGatewayError || (status == http.StatusTooManyRequests && s.isMesh.Load())) {
		return
	}
	if isFromMesh(resp) {
		s.hasSeenMesh.Store(true)
	}
	s.isMesh.Store(isFromMesh(resp))
	s.isKnown.Store(true)
}

func isFromMesh(resp *http.Response) bool { return resp.Header.Get("Flotilla-Node") != "" }

// errOwnMesh is the failure of a request that has reached the mesh that sent it. The registry then counts as unreachable.
var errOwnMesh = errors.New("its address leads to this mesh itself; point it back at the registry until the take-over is done")

// mayBeOwnResponse reports whether a mesh has answered req without knowing its sender, so that it may be this mesh.
func (r *Registry) mayBeOwnResponse(req *http.Request, resp *http.Response) bool {
	return r.cfg.Sender != "" && isFromMesh(resp) && req.Header.Get(oci.PassedHeader) == ""
}

// rejectOwnMesh returns resp, unless this mesh has sent it.
func rejectOwnMesh(resp *http.Response) (*http.Response, error) {
	if resp.Header.Get(oci.OwnMeshHeader) == "" {
		return resp, nil
	}

	drainAndClose(resp)
	return nil, errOwnMesh
}

// isMeshVerdict reports whether resp is a mesh's own 503. A mesh sends that with Retry-After when one
// of its upstreams fails, and goes on serving all other names.
func isMeshVerdict(resp *http.Response) bool {
	return resp.StatusCode == http.StatusServiceUnavailable && isFromMesh(resp)
}

// IsMesh reports whether the registry is another mesh. If no response has shown that yet, it
// requests /v2/.
func (r *Registry) IsMesh(ctx context.Context) bool {
	if r.cfg.Mesh == "" {
		return false
	}
	if r.cfg.IsCurrentMesh && !r.detector.isKnown.Load() {
		return true
	}
	u := *r.base
	u.Path += "/v2/"
	ctx, cancel := context.WithTimeout(ctx, network.External.Timeout())
	defer cancel()
	for try := 0; try < maxMeshProbes && !r.detector.isKnown.Load(); try++ {
		resp, err := r.sendWithRedirects(ctx, request{method: http.MethodGet, url: &u}, "")
		if err != nil {
			break
		}
		drainAndClose(resp)
	}
	return r.detector.isMesh.Load()
}

// MayBeMesh reports whether no response has shown that the registry is not another mesh. It sends no request.
func (r *Registry) MayBeMesh() bool { return !r.detector.isKnown.Load() || r.detector.isMesh.Load() }

// HasSeenMesh reports whether any response has come from another mesh.
func (r *Registry) HasSeenMesh() bool { return r.detector.hasSeenMesh.Load() }

// isDelta reports whether the response body is a delta (RFC 3229).
func isDelta(resp *http.Response) bool {
	return resp.StatusCode == http.StatusIMUsed && resp.Header.Get("IM") != ""
}
