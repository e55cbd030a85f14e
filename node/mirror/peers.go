package mirror

import (
	"bufio"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/outbound"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// The mirror's paths on the peer port. All take POST with a JSON body.
const (
	lookupPath = "/node/mirror/ask"   // takes a lookupRequest; returns a lookupResult
	fetchPath  = "/node/mirror/fetch" // takes a fetchRequest; streams progress lines

	reportPath = "/node/mirror/report" // returns an upstreamReport for each upstream

	provenancePath = "/node/mirror/provenance" // takes a digest or a list; see answerRecordQuery
	// verifyPath is fetchPath for a verification.
	verifyPath = "/node/mirror/verify"
)

// noEgressTTL is how long a node that may not contact upstreams is skipped.
const noEgressTTL = time.Minute

// defaultFailover is the default of Config.Failover. It is longer than two nodes' connect timeouts
// together, and shorter than one node's wait for a response.
const defaultFailover = 25 * time.Second

// sortByRendezvous sorts nodes by the hash of key and node ID (rendezvous hashing). All nodes
// compute the same order, and adding or removing one does not reorder the others.
func sortByRendezvous(key string, nodes []ring.Node) {
	score := func(n ring.Node) string {
		sum := sha256.Sum256([]byte(key + "\x00" + n.ID))
		return string(sum[:])
	}
	slices.SortFunc(nodes, func(a, b ring.Node) int { return cmp.Compare(score(a), score(b)) })
}

// eligibleNodes returns the IDs of those nodes that are up and, as far as this node knows, may
// contact u. The order is kept, except that draining nodes come last.
func (m *Mirror) eligibleNodes(u *upstreamConfig, nodes []ring.Node) (ids []string) {
	var leaving []string
	for _, n := range nodes {
		_, hasNoEgress := m.noEgressNodes.Get(n.ID)
		switch {
		case n.Down && n.ID != m.ID, hasNoEgress, len(u.Zones) > 0 && !slices.Contains(u.Zones, n.Zone):
		case n.Leaves:
			leaving = append(leaving, n.ID)
		default:
			ids = append(ids, n.ID)
		}
	}
	return append(ids, leaving...)
}

// rankCoordinators returns the nodes that can be u's coordinator, in order of preference.
func (m *Mirror) rankCoordinators(u *upstreamConfig) []string {
	nodes := m.Ring().Nodes()
	sortByRendezvous(u.Folder, nodes)
	return m.eligibleNodes(u, nodes)
}

// rankCoordinatorsByHealth returns the coordinator candidates for u in order of preference. Nodes that
// recently did not respond, or could not reach the upstream, come last.
func (m *Mirror) rankCoordinatorsByHealth(u *upstreamConfig) []string {
	ids := m.rankCoordinators(u)
	var last []string
	ids = slices.DeleteFunc(ids, func(id string) bool {
		_, isUnhealthy := m.unhealthyNodes.Get(reference{u.Folder, id})
		if isUnhealthy {
			last = append(last, id)
		}
		return isUnhealthy
	})
	return append(ids, last...)
}

// askCoordinator sends q to the first coordinator candidate that responds and reaches the upstream. If a node
// cannot reach the upstream, the next node is tried, unless the mesh has a copy to serve or a client has
// already waited for Config.Failover. In those two cases only later requests go to the next node. On an
// error, the result's Silent field is set if no node reached the upstream.
func (m *Mirror) askCoordinator(ctx context.Context, u *upstreamConfig, q lookupRequest) (lookupResult, error) {
	if err := oci.CheckPassed(ctx, m.Catalog.Cluster().ID); err != nil {
		return lookupResult{}, err
	}
	var result lookupResult
	began := time.Now()
	isAnswered := false
	err := m.tryNodes(ctx, u, func() []string { return m.rankCoordinatorsByHealth(u) }, func(id string) (isFinal bool, err error) {
		f, err := m.lookupOnNode(ctx, id, q)
		switch {
		case errors.Is(err, upstreams.ErrNoEgress):
		case f.Silent > 0:
			m.unhealthyNodes.Put(reference{u.Folder, id}, struct{}{}, max(f.Silent, noEgressTTL))
			isFinal = err == nil || q.Have != "" || (q.Cause == "" && time.Since(began) >= m.Failover) ||
				(q.IsAttachment && (f.Digest != "" || time.Since(began) >= staleTimeout))
		case err == nil || isNodeVerdict(err):
			isFinal, isAnswered = true, true
		case ctx.Err() == nil:
			m.unhealthyNodes.Put(reference{u.Folder, id}, struct{}{}, 2*peerIdleTimeout)
		}
		if isFinal {
			result = f
		}
		return isFinal, err
	})
	if result.IsNoMesh {
		m.plainUpstreams.Put(u.Folder, u.Revision, confirmationTTL)
	}
	if err != nil && !isAnswered {
		result.Silent = max(result.Silent, m.Pause)
	}
	if err != nil && !isNodeVerdict(err) {
		err = upstreams.ErrNoNodeReachable // callers fall back to their copy on oci.ErrUnavailable
	}
	return result, err
}

// lookupOnNode sends q to the node id, which may be this one. A failure that a peer reports is an
// *oci.Error.
func (m *Mirror) lookupOnNode(ctx context.Context, id string, q lookupRequest) (f lookupResult, err error) {
	if id == m.ID {
		return m.lookupLocally(ctx, q)
	}
	wait := lookupTimeout
	if q.Have != "" {
		wait = 2 * staleTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	idle := time.AfterFunc(peerIdleTimeout, cancel)
	defer idle.Stop()
	q.Passed = oci.Passed(ctx)
	body, err := m.postToPeer(ctx, id, lookupPath, q)
	if err != nil {
		return f, err
	}
	defer body.Close()
	idle.Stop()
	if err := json.NewDecoder(outbound.IdleReader{Body: body, Timeout: peerIdleTimeout, Abort: cancel}).Decode(&f); err != nil {
		return f, fmt.Errorf("%w: %w", peer.ErrBadResponse, err)
	}
	if len(f.Failure) > 0 {
		err = oci.DecodeError(f.Failure)
	}
	return f, err
}

const (
	maxSmallMessage = 64 << 10
	maxPeerResponse = 128 << 20 // enough for a list of a million tags
)

// lookupLocally handles q on this node as the coordinator.
func (m *Mirror) lookupLocally(ctx context.Context, q lookupRequest) (lookupResult, error) {
	if q.kind() == kindRepositories {
		return m.listMatchingUpstreamRepos(ctx, q)
	}
	u, name, err := m.upstreamForPeer(ctx, q.Repo)
	if err != nil {
		return lookupResult{}, err
	}
	if !m.Outside {
		m.noEgressNodes.Put(m.ID, struct{}{}, noEgressTTL)
		return lookupResult{}, upstreams.ErrNoEgress
	}
	q.Name = name
	o, err := m.clientFor(u)
	if err != nil {
		return lookupResult{}, err
	}
	release, err := o.admitPinnedPull(ctx, q)
	if err != nil {
		return lookupResult{}, err
	}
	defer release()
	f, err := o.lookupUnlessSilent(ctx, q)
	f.IsDenied, f.IsNoMesh = errors.Is(err, oci.ErrDenied), !o.registry.MayBeMesh()
	err = m.exposeDenialIfRepoUnknown(ctx, q, err)
	if (f.Warning != "" && o.slowOrBackoffError() != nil) || (errors.Is(err, oci.ErrUnavailable) && o.backoffError() != nil) {
		f.Silent = o.staleResultTTL()
	}
	return f, err
}

// postToPeer sends request as JSON to the member id, and returns the response body. It returns
// upstreams.ErrNoEgress if that member may not contact upstreams.
func (m *Mirror) postToPeer(ctx context.Context, id, path string, request any) (io.ReadCloser, error) {
	body, err := peer.Open(ctx, m.Client, peer.Request{Node: id, Path: path, JSON: request, MaxResponse: maxPeerResponse})
	if peer.StatusCode(err) == http.StatusMisdirectedRequest {
		m.noEgressNodes.Put(id, struct{}{}, noEgressTTL)
		return nil, upstreams.ErrNoEgress
	}
	return body, err
}

// The lines of a fetcher's progress stream. Any other line is an error in JSON, and ends the stream.
const (
	lineHeartbeat = "."
	lineDelta     = "delta" // a heartbeat while progress.isDelta is set
	lineStarted   = "grows"
	lineComplete  = "whole"
)

const (
	heartbeatInterval = time.Second
	peerIdleTimeout   = 5 * heartbeatInterval // a peer that sends nothing for this long counts as dead
)

// fetchOnNode sends req to the node id, which may be this one, and returns nil once the mesh has the
// complete blob. It marks state as started as soon as readers can follow the download.
func (m *Mirror) fetchOnNode(ctx context.Context, id string, req fetchRequest, state *progress) error {
	if id == m.ID {
		if !m.Outside && !req.FromMesh {
			m.noEgressNodes.Put(m.ID, struct{}{}, noEgressTTL)
			return upstreams.ErrNoEgress
		}
		j := m.startLocalFetch(ctx, req)
		for isReadable := false; !isReadable; {
			select {
			case <-j.readable:
				isReadable = true
			case <-time.After(heartbeatInterval):
				state.isDelta.Store(j.isDelta.Load())
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		if err := j.waitReadable(ctx); err != nil {
			return err
		}
		if j.hasStarted.Load() {
			state.markStarted()
		}
		select {
		case <-j.done:
			return j.err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	idle := time.AfterFunc(peerIdleTimeout, cancel)
	defer idle.Stop()
	req.Passed = oci.Passed(ctx)
	req.ReportsDelta = true
	path := fetchPath
	if req.verifyOnly {
		path = verifyPath
	}
	body, err := m.postToPeer(ctx, id, path, req)
	if err != nil {
		return err
	}
	defer body.Close()
	for lines := bufio.NewScanner(body); lines.Scan(); {
		idle.Reset(peerIdleTimeout)
		switch line := lines.Text(); line {
		case lineHeartbeat, lineDelta:
			state.isDelta.Store(line == lineDelta)
		case lineStarted:
			state.markStarted()
		case lineComplete:
			return nil
		default:
			return oci.DecodeError(lines.Bytes())
		}
	}
	return fmt.Errorf("%w: it ended before the download did", peer.ErrBadResponse)
}

// Handler serves the mirror's paths on the peer port. refuse writes an error response.
func (m *Mirror) Handler(refuse func(http.ResponseWriter, error)) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST "+lookupPath, func(w http.ResponseWriter, r *http.Request) {
		var q lookupRequest
		if err := decodeRequest(r, &q); err != nil {
			refuse(w, err)
			return
		}
		if !m.Outside {
			w.WriteHeader(http.StatusMisdirectedRequest)
			return
		}
		stopHeartbeat := startHeartbeat(w)
		f, err := m.lookupLocally(oci.WithPassed(r.Context(), q.Passed), q)
		stopHeartbeat()
		if err != nil {
			f.Failure = oci.EncodeError(err)
		}
		_ = json.NewEncoder(w).Encode(f) // fails only if the peer has disconnected
	})
	mux.HandleFunc("POST "+syncsPath, m.syncsHandler(refuse))
	mux.HandleFunc("POST "+probePath, m.serveProbe(refuse))
	mux.HandleFunc("POST "+fetchPath, m.serveFetch(refuse))
	mux.HandleFunc("POST "+verifyPath, m.serveFetch(refuse))
	mux.HandleFunc("POST "+touchPath, m.serveTouch(refuse))

	// A read-only node cannot store what an upstream sends, so it responds like one that may not
	// contact upstreams, and the caller asks the next. It still serves its blobs, so it must also
	// serve the records that restrict them.
	all := http.NewServeMux()
	all.HandleFunc("POST "+reportPath, m.serveReports)
	all.HandleFunc("POST "+provenancePath, m.serveBlobRepositories(refuse))
	all.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if m.IsReadOnly != nil && m.IsReadOnly() {
			w.WriteHeader(http.StatusMisdirectedRequest)
			return
		}
		mux.ServeHTTP(w, r)
	})
	return all
}

// serveFetch returns the handler for a peer's request to fetch or verify a blob. The handler starts or joins
// the job on this node, and streams its progress to the peer.
func (m *Mirror) serveFetch(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		req := fetchRequest{verifyOnly: r.URL.Path == verifyPath}
		if err := decodeRequest(r, &req); err != nil {
			refuse(w, err)
			return
		}
		u, name, err := m.upstreamForPeer(r.Context(), req.Repo)
		switch {
		case err != nil:
			refuse(w, err)
		case !req.FromMesh && (!m.Outside || !u.IsOnline()):
			w.WriteHeader(http.StatusMisdirectedRequest)
		default:
			req.Name = name
			streamProgress(w, r, m.startLocalFetch(oci.WithPassed(r.Context(), req.Passed), req), req.ReportsDelta)
		}
	}
}

func decodeRequest(r *http.Request, v any) error {
	if err := json.NewDecoder(io.LimitReader(r.Body, maxSmallMessage)).Decode(v); err != nil {
		return oci.ErrUnsupported.Because("a question that cannot be read")
	}
	return nil
}

// startHeartbeat writes a newline every heartbeatInterval until the returned function is called.
// JSON allows leading whitespace, so the response stays valid.
func startHeartbeat(w http.ResponseWriter) (stop func()) {
	done := make(chan struct{})
	var writer sync.WaitGroup
	writer.Go(func() {
		tick := time.NewTicker(heartbeatInterval)
		defer tick.Stop()
		for {
			select {
			case <-done:
				return
			case <-tick.C:
			}
			_, _ = io.WriteString(w, "\n") // fails only if the peer has disconnected
			_ = http.NewResponseController(w).Flush()
		}
	})
	return func() {
		close(done)
		writer.Wait()
	}
}

// streamProgress writes a line for each change in j's state, and a heartbeat in between, until j
// ends.
func streamProgress(w http.ResponseWriter, r *http.Request, j *fetchJob, reportsDelta bool) {
	control := http.NewResponseController(w)
	writeLine := func(line string) bool {
		_, err := io.WriteString(w, line+"\n")
		return err == nil && control.Flush() == nil
	}
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	readable := j.readable
	for line := lineHeartbeat; writeLine(line); {
		select {
		case <-r.Context().Done():
			return
		case <-j.done:
			line = lineComplete
			if j.err != nil {
				line = string(oci.EncodeError(j.err))
			}
			writeLine(line)
			return
		case <-readable:
			readable = nil
			line = lineHeartbeat
			if j.hasStarted.Load() { // otherwise the job has ended, which the next line reports
				line = lineStarted
			}
		case <-tick.C:
			line = lineHeartbeat
			if reportsDelta && j.isDelta.Load() {
				line = lineDelta
			}
		}
	}
}
