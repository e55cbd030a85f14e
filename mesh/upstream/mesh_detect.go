package upstream

import (
	"context"
	"net/http"
	"sync/atomic"
)

// meshDetector records whether the registry's last response came from a flotilla mesh. The zero
// value is ready to use.
type meshDetector struct{ isKnown, isMesh atomic.Bool }

func (s *meshDetector) update(resp *http.Response) {
	s.isMesh.Store(isFromMesh(resp))
	s.isKnown.Store(true)
}

func isFromMesh(resp *http.Response) bool { return resp.Header.Get("Flotilla-Node") != "" }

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
	if !r.detector.isKnown.Load() {
		u := *r.base
		u.Path += "/v2/"
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		if resp, err := r.sendWithRedirects(ctx, request{method: http.MethodGet, url: &u}, ""); err == nil {
			drainAndClose(resp)
		}
	}
	return r.detector.isMesh.Load()
}

// isDelta reports whether the response body is a delta (RFC 3229).
func isDelta(resp *http.Response) bool {
	return resp.StatusCode == http.StatusIMUsed && resp.Header.Get("IM") != ""
}
