package doctor

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// The sizes that checkBodyLimit announces. nginx allows 1 MiB by default.
const smallLayerSize, largeLayerSize = 2 << 20, 1 << 30

// Faults of a proxy that limit what the later checks can tell.
const (
	causeQueryRemoved = "query-removed"
	causeProxyCaches  = "proxy-caches"
)

const queryRemedy = "let the proxy pass on query strings; in nginx, a proxy_pass with variables needs $is_args$args"

// tooManyScopes is more than a node accepts for one token.
const tooManyScopes = 300

func (d *doctor) checkProxy(ctx context.Context) []finding {
	found := slices.Concat(d.checkBodyLimit(ctx), d.checkHeaders(ctx), d.checkQuery(ctx), d.checkManifestCache(ctx))
	if len(found) > 0 {
		return found
	}
	return one(passed("large uploads, headers and ranges get through"))
}

// checkBodyLimit finds a limit that a proxy applies to Content-Length. It cannot find one that counts bytes.
func (d *doctor) checkBodyLimit(ctx context.Context) []finding {
	for _, size := range []int64{smallLayerSize, largeLayerSize} {
		switch resp, err := d.announceUpload(ctx, size); {
		case errors.As(err, new(timeoutError)) && size == smallLayerSize:
			continue // a proxy that buffers may have a limit as well
		case errors.As(err, new(timeoutError)):
			return one(warning("proxy-buffers", "a proxy seems to wait for the whole body of an upload, which slows pushes and may fill its disk").
				withRemedy("turn the buffering of requests off; in nginx, with proxy_request_buffering off"))
		case err != nil:
			return one(unknown("whether large uploads get through: %v", err))
		case resp.StatusCode == http.StatusRequestEntityTooLarge:
			return one(fault("body-limit", "a proxy refuses uploads of %s, so pushes of such layers fail", cli.FormatSize(size)).
				withRemedy("lift its limit on request bodies; in nginx, with client_max_body_size 0"))
		case !resp.isFromNode():
			return one(unknown("whether large uploads get through: another server answers them with %s", resp.describe()))
		}
	}
	return nil
}

// announceUpload begins to send a chunk. It names no upload, so a node refuses it at once.
func (d *doctor) announceUpload(ctx context.Context, size int64) (response, error) {
	req := d.newRequest(http.MethodPatch, "/v2/doctor/blobs/uploads/")
	req.Body = io.NopCloser(slowZeros{})
	req.ContentLength = size
	req.Header.Set("Content-Type", "application/octet-stream")
	return d.send(ctx, d.client, req)
}

// slowZeros is an endless body that costs a link little. It cannot stay silent, because proxies that are written in
// Go hold back the response while they wait for the next bytes.
type slowZeros struct{}

func (slowZeros) Read(p []byte) (int, error) {
	time.Sleep(250 * time.Millisecond)
	p = p[:min(len(p), 4<<10)]
	clear(p)
	return len(p), nil
}

func (d *doctor) checkHeaders(ctx context.Context) (found []finding) {
	req := d.session.authorize(d.newRequest(http.MethodGet, admin.ProbePath))
	req.Header.Set("Range", "bytes=0-0")
	resp, err := d.send(ctx, d.client, req)
	switch {
	case err != nil:
		return one(unknown("whether headers and ranges get through: %v", err))
	case resp.StatusCode/100 != 2:
		return one(unknown("whether headers and ranges get through: the probe gets %s", resp.describe()))
	case resp.StatusCode != http.StatusPartialContent:
		found = append(found, warning("range-ignored", "a proxy drops the header Range, so downloads cannot resume, and lazy pulls fail").withRemedy("let it pass on this header; nginx drops it with proxy_cache"))
	}
	for _, name := range []string{"Docker-Content-Digest", "Docker-Distribution-Api-Version", "Location"} {
		if resp.Header.Get(name) == "" {
			found = append(found, fault("header-removed", "a proxy removes the header %s, which clients need", name).withRemedy("let the proxy pass on this header"))
		}
	}
	if to, err := resp.Location(); err == nil && !isSameOrigin(to, &d.server) {
		found = append(found, fault("location", "uploads would continue at %s://%.200s", to.Scheme, to.Host).withRemedy(publicURLRemedy+", and not rewrite Location", d.origin()))
	}
	return found
}

// isAuthorizationRemoved reports whether the node confirms that the header does not reach it.
func (d *doctor) isAuthorizationRemoved(ctx context.Context) bool {
	req := d.newRequest(http.MethodGet, admin.ProbePath)
	req.Header.Set("Authorization", "Bearer probe")
	resp, err := d.send(ctx, d.client, req)
	probe := admin.Probe{HasAuthorization: true}
	return err == nil && resp.StatusCode == http.StatusOK && json.Unmarshal(resp.body, &probe) == nil && !probe.HasAuthorization
}

// checkQuery asks for a token with a query that a node answers with 400, if the query arrives.
func (d *doctor) checkQuery(ctx context.Context) []finding {
	req := d.newRequest(http.MethodGet, "/v2/token")
	req.URL.RawQuery = "scope=" + strings.Repeat("x+", tooManyScopes)
	resp, err := d.send(ctx, d.client, req)
	if err != nil || !resp.isFromNode() {
		return nil
	}
	// Bad credentials get 401 whatever the query. They may be a client certificate, or, unless a login works, a proxy's own.
	isRefusedAsAnonymous := resp.StatusCode == http.StatusUnauthorized && d.session.program != "" && len(d.clientCerts) == 0
	if resp.StatusCode != http.StatusOK && !isRefusedAsAnonymous {
		return nil
	}
	return one(fault(causeQueryRemoved, "a proxy drops query strings, so tokens cover no repository, and uploads cannot finish").
		withRemedy(queryRemedy))
}

// checkManifestCache requests the probe's manifest twice, because a request for the image's would count as a pull.
// The probe is marked no-store, so this finds only a cache that ignores Cache-Control.
func (d *doctor) checkManifestCache(ctx context.Context) []finding {
	path := "/v2/" + admin.ProbeRepository + "/manifests/" + admin.ProbeTagPrefix + rand.Text()
	previousID := ""
	for range 2 {
		resp, err := d.send(ctx, d.client, d.session.authorize(d.newRequest(http.MethodGet, path)))
		if err != nil || resp.StatusCode != http.StatusOK {
			return nil
		}
		id := resp.Header.Get("X-Request-Id")
		age, _ := strconv.Atoi(resp.Header.Get("Age"))
		if age > 0 || (id != "" && id == previousID) {
			return one(warning(causeProxyCaches, "a proxy caches manifests, so a tag that has moved still gives its old image").
				withRemedy("turn its cache off for /v2/, and empty it; in nginx, with proxy_cache off"))
		}
		previousID = id
	}
	return nil
}
