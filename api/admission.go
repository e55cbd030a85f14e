package api

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/internal/admission"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// These weights are the memory of a request, in bytes. "make overload" shows what slow readers really take.
const (
	// baseWeight covers a connection with its buffers and goroutines, and a small copy buffer. The node
	// limits its connections by the same figure.
	baseWeight = 64 << 10
	// tlsTransferWeight is added for a blob over TLS, whose buffers grow to hold full records.
	tlsTransferWeight = 64 << 10
	// uploadWeight is added for the buffer through which an upload is written or forwarded.
	uploadWeight = 32 << 10
	// A JSON body takes bodyByteWeight for each byte, for its copies and decoded strings, and bodyItemWeight
	// for each element of an object or array.
	bodyByteWeight, bodyItemWeight = 3, 128
	// storedManifestByteWeight stands for both while the elements of a manifest have not been counted.
	storedManifestByteWeight = 8
)

const (
	// filesPerRequest is how many file descriptors a request may use. A site's poll uses one.
	filesPerRequest = 4
	// These are the defaults of Config.RequestMemory and Config.RequestFiles.
	defaultRequestMemory, defaultRequestFiles = 1 << 30, 64 << 10
	// monitoringReserve is the number of requests for status and metrics that may exceed the budget.
	monitoringReserve = 16
	// A refused request holds a spare connection, so these replace Config.Idle for its response and for the
	// rest of its body. The first also covers the time that a busy node takes to send the response.
	refusalWriteTimeout, refusalDrainTimeout = 15 * time.Second, time.Second
	// identifyTimeout is how long a request may run without a lease while its sender is identified.
	identifyTimeout = 2 * time.Second
)

// errOverloaded is the cause of every refusal by the admission limit.
var errOverloaded = errors.New("over the admission limit")

// newOverloadError returns a refusal with a random delay, so that a crowd does not return all at once.
func newOverloadError() error {
	return oci.ErrTooManyRequests.Because("this node is busy: this account or address has too many requests in progress; try again later").
		After(time.Second + rand.N(4*time.Second)).Wrap(errOverloaded)
}

// weighRequest returns what r needs before any of its body is held in memory.
func weighRequest(route string, r *http.Request) admission.Weight {
	w := admission.Weight{Bytes: baseWeight, Files: filesPerRequest}
	isUpload := (route == "upload" || route == "uploads") && r.ContentLength != 0
	if isUpload {
		w.Bytes += uploadWeight
	}
	if r.TLS != nil && (isUpload || (route == "blob" && r.Method == http.MethodGet)) {
		w.Bytes += tlsTransferWeight
	}
	if route == SiteListRoute {
		w.Files = 1
	}
	if route == siteManifestsRoute {
		w.Bytes += siteManifestsWeight
	}
	return w
}

// admitAndDispatch serves r under a lease, which counts for its address until assignLease. Probes need none: a
// busy node must not be restarted, or have its load moved to the others.
func (s *server) admitAndDispatch(w http.ResponseWriter, r *http.Request, state *requestState, route string, handlers methodHandlers) error {
	if route == "health" || route == "ready" {
		return s.dispatch(w, r, handlers)
	}
	if err := s.checkDryRunSupported(r); err != nil {
		return err
	}
	defer state.lease.Release()
	state.address = parseClientNetwork(r.RemoteAddr)
	state.isMonitoring = route == "status" || route == "metrics"
	client := admission.Client{Address: state.address, IsUnidentified: true}
	weight := weighRequest(route, r)
	var ok bool
	if state.lease, ok = s.budget.Admit(client, weight); !ok && state.isMonitoring {
		state.lease, ok = s.monitoringBudget.Admit(client, weight)
	}
	identifiesFirst := strings.HasPrefix(r.URL.Path, "/v2")
	if route == "token" { // a POST has its credentials in the body
		identifiesFirst = r.Method == http.MethodGet
	}
	switch {
	case ok:
		return s.dispatch(w, r, handlers)
	case identifiesFirst && !state.isMonitoring:
		return s.dispatchWithLateAdmission(w, r, weight, handlers)
	}
	return newOverloadError()
}

// dispatchWithLateAdmission lets a request whose address has no room show its account, which may have some.
// Behind a proxy, a burst of one account would otherwise shut out the others.
func (s *server) dispatchWithLateAdmission(w http.ResponseWriter, r *http.Request, weight admission.Weight, handlers methodHandlers) error {
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	timeout := time.AfterFunc(identifyTimeout, func() { cancel(errOverloaded) })
	defer timeout.Stop()
	state := requestStateFrom(r)
	state.admitLate = func(client admission.Client) (ok bool) {
		if timeout.Stop() {
			state.lease, ok = s.budget.Admit(client, weight)
		}
		return ok
	}
	err := s.dispatch(w, r.WithContext(ctx), handlers)
	if err != nil && context.Cause(ctx) == errOverloaded {
		return newOverloadError()
	}
	return err
}

// assignLease moves the request to the share of its identified sender. Status and metrics do not move, so that a
// client that is being refused can find out why.
func (state *requestState) assignLease() error {
	client := admission.Client{Address: state.address}
	if !state.principal.Anonymous() {
		client = admission.Client{Account: state.principal.Name()}
	}
	if (state.admitLate != nil && !state.admitLate(client)) || (!state.isMonitoring && !state.lease.TryAssign(client)) {
		return newOverloadError()
	}
	state.admitLate = nil
	return nil
}

// parseClientNetwork returns the IP address in remote, or for IPv6 its /64 network, which one client usually
// controls. Clients without an IP address share the zero value.
func parseClientNetwork(remote string) netip.Addr {
	withPort, err := netip.ParseAddrPort(remote)
	addr := withPort.Addr()
	if err != nil { // an address from a trusted proxy has no port
		addr, _ = netip.ParseAddr(remote)
	}
	addr = addr.Unmap()
	if addr.Is6() {
		return netip.PrefixFrom(addr, 64).Masked().Addr()
	}
	return addr
}

// shedConnection makes a refused request give up its connection soon. An HTTP/2 connection stays, because it
// also carries admitted requests.
func shedConnection(w *deadlineWriter, r *http.Request) {
	w.idleTimeout, w.drainTimeout = min(w.idleTimeout, refusalWriteTimeout), min(w.drainTimeout, refusalDrainTimeout)
	if r.ProtoMajor == 1 {
		w.Header().Set("Connection", "close")
	}
}

// readWeighedBody reads up to limit+1 bytes of r's body into memory, and charges the request for them as they
// arrive. A declared length therefore takes nothing from other clients.
func readWeighedBody(r *http.Request, limit int64) ([]byte, error) {
	requireMinBodyRate(r, limit)
	from := weighingReader{r: io.LimitReader(r.Body, limit+1), lease: &requestStateFrom(r).lease}
	body, err := io.ReadAll(&from)
	switch {
	case err == errOverloaded:
		from.lease.Shrink(from.charged)
		_, _ = io.Copy(io.Discard, from.r) // many clients and proxies read no response while they are sending
		return nil, newOverloadError()
	case err != nil:
		return nil, oci.ErrSizeInvalid.Because("the request body ended early").Wrap(err)
	}
	return body, nil
}

// weighingReader grows a lease by the memory that parsing the JSON from r will take.
type weighingReader struct {
	r       io.Reader
	lease   *admission.Lease
	charged int64
}

func (w *weighingReader) Read(p []byte) (int, error) {
	n, err := w.r.Read(p)
	weight := int64(n)*bodyByteWeight + int64(bytes.Count(p[:n], []byte{','}))*bodyItemWeight
	if !w.lease.TryGrow(weight) {
		return 0, errOverloaded
	}
	w.charged += weight
	return n, err
}

// limitManifestReads returns a wrapper that charges r for each read of a large manifest.
func (s *server) limitManifestReads(r *http.Request) func(metadata.BodyReader) metadata.BodyReader {
	lease := &requestStateFrom(r).lease
	return func(read metadata.BodyReader) metadata.BodyReader {
		return func(ctx context.Context, d digest.Digest) ([]byte, error) {
			if !lease.TryGrow(oci.MaxManifest) {
				return nil, newOverloadError()
			}
			defer lease.Shrink(oci.MaxManifest)
			return read(ctx, d)
		}
	}
}
