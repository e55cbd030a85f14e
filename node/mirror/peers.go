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

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

// The mirror's paths on the peer port. All take POST with a JSON body.
const (
	askPath   = "/node/mirror/ask"   // takes a lookupRequest; returns a lookupResult
	fetchPath = "/node/mirror/fetch" // takes a fetchRequest; streams progress lines

	reportPath = "/node/mirror/report" // returns an upstreamReport for each upstream

	provenancePath = "/node/mirror/provenance" // takes a digest; returns the repositories recorded for it
	// verifyPath is fetchPath for a verification. It is a path of its own because an earlier
	// version would ignore a new field, and report success for a blob that it merely holds.
	verifyPath = "/node/mirror/verify"
)

var (
	// errNoNodeReachable means that no node that may contact the upstream could be reached.
	errNobody = oci.ErrUnavailable.Because("no node of the mesh that may ask the upstream can be reached")
	// errNoEgress means that a node may not contact upstreams (--outside=false). It is skipped.
	errInside = errors.New("the node may not ask registries outside")
)

// noEgressTTL is how long a node that may not contact upstreams is skipped.
const insideTime = time.Minute

// defaultFailover is the default of Config.Failover. It is longer than two nodes' connect timeouts
// together, and shorter than one node's wait for a response.
const failoverTime = 25 * time.Second

// sortByRendezvous sorts nodes by the hash of key and node ID (rendezvous hashing). All nodes
// compute the same order, and adding or removing one does not reorder the others.
func rendezvous(key string, nodes []ring.Node) {
	score := func(n ring.Node) string {
		sum := sha256.Sum256([]byte(key + "\x00" + n.ID))
		return string(sum[:])
	}
	slices.SortFunc(nodes, func(a, b ring.Node) int { return cmp.Compare(score(a), score(b)) })
}

// eligibleNodes returns the IDs of those nodes that are up and, as far as this node knows, may
// contact u. The order is kept, except that draining nodes come last.
func (m *Mirror) mayAsk(u *upstreamConfig, nodes []ring.Node) (ids []string) {
	var leaving []string
	for _, n := range nodes {
		_, inside := m.inside.get(n.ID)
		switch {
		case n.Down && n.ID != m.ID, inside, len(u.Zones) > 0 && !slices.Contains(u.Zones, n.Zone):
		case n.Leaves:
			leaving = append(leaving, n.ID)
		default:
			ids = append(ids, n.ID)
		}
	}
	return append(ids, leaving...)
}

// rankCoordinators returns the nodes that can be u's coordinator, in order of preference.
func (m *Mirror) coordinators(u *upstreamConfig) []string {
	nodes := m.Ring().Nodes()
	rendezvous(u.Folder, nodes)
	return m.mayAsk(u, nodes)
}

// rankFetchers returns the nodes that can download d from u, in order of preference: nodes that own
// blobs in ring order, then the others.
func (m *Mirror) fetchers(u *upstreamConfig, d digest.Digest) []string {
	r := m.Ring()
	nodes := r.Rank(d)
	others := slices.DeleteFunc(r.Nodes(), func(n ring.Node) bool { return slices.Contains(nodes, n) })
	rendezvous(d.String(), others)
	return m.mayAsk(u, append(nodes, others...))
}

// rankCoordinatorsByHealth is rankCoordinators, with those nodes last that recently did not respond
// or could not reach the upstream.
func (m *Mirror) candidates(u *upstreamConfig) []string {
	ids := m.coordinators(u)
	var last []string
	ids = slices.DeleteFunc(ids, func(id string) bool {
		_, astray := m.astray.get(reference{u.Folder, id})
		if astray {
			last = append(last, id)
		}
		return astray
	})
	return append(ids, last...)
}

// askCoordinator sends q to the first coordinator candidate that responds and reaches the upstream.
// If a node cannot reach the upstream, the next one is tried, with two exceptions: the mesh has a
// copy to serve, or a client has already waited for Config.Failover. Then only later requests go to
// the next node.
func (m *Mirror) askCoordinator(ctx context.Context, u *upstreamConfig, q question) (found, error) {
	if err := oci.CheckPassed(ctx, m.Catalog.Cluster().ID); err != nil {
		return found{}, err
	}
	var result found
	began := time.Now()
	err := m.tryNodes(ctx, u, func() []string { return m.candidates(u) }, func(id string) (isFinal bool, err error) {
		f, err := m.askAt(ctx, id, q)
		switch {
		case errors.Is(err, errInside):
		case f.Silent > 0:
			m.astray.put(reference{u.Folder, id}, struct{}{}, max(f.Silent, insideTime))
			isFinal = err == nil || q.Have != "" || q.Cause == "" && time.Since(began) >= m.Failover
		case err == nil || isNodeVerdict(err):
			isFinal = true
		case ctx.Err() == nil:
			m.astray.put(reference{u.Folder, id}, struct{}{}, 2*silence)
		}
		if isFinal {
			result = f
		}
		return isFinal, err
	})
	if err != nil && !isNodeVerdict(err) {
		err = errNobody // callers fall back to their copy on oci.ErrUnavailable
	}
	return result, err
}

// lookupOnNode sends q to the node id, which may be this one. A failure that a peer reports is an
// *oci.Error.
func (m *Mirror) askAt(ctx context.Context, id string, q question) (f found, err error) {
	if id == m.ID {
		return m.answer(ctx, q)
	}
	wait := askTime
	if q.Have != "" {
		wait = 2 * patience
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	silent := time.AfterFunc(silence, cancel)
	defer silent.Stop()
	q.Passed = oci.Passed(ctx)
	body, err := m.post(ctx, id, askPath, q)
	if err != nil {
		return f, err
	}
	defer body.Close()
	if err := json.NewDecoder(&heard{body, silent, silence}).Decode(&f); err != nil {
		return f, fmt.Errorf("%w: %w", peer.ErrBadResponse, err)
	}
	if len(f.Failure) > 0 {
		err = oci.DecodeError(f.Failure)
	}
	return f, err
}

// idleResetReader restarts an idle timer after each Read.
type heard struct {
	io.Reader
	silent  *time.Timer
	timeout time.Duration
}

// Read implements io.Reader.
func (h *heard) Read(p []byte) (int, error) {
	n, err := h.Reader.Read(p)
	h.silent.Reset(h.timeout)
	return n, err
}

const (
	maxAnswer = 64 << 10
	maxList   = 128 << 20 // enough for a list of a million tags
)

// lookupLocally handles q on this node as the coordinator.
func (m *Mirror) answer(ctx context.Context, q question) (found, error) {
	u, name, err := m.upstreamForPeer(ctx, q.Repo)
	if err != nil {
		return found{}, err
	}
	if !m.Outside {
		m.inside.put(m.ID, struct{}{}, insideTime)
		return found{}, errInside
	}
	q.Name = name
	o, err := m.clientFor(u)
	if err != nil {
		return found{}, err
	}
	f, err := o.answer(ctx, q)
	if o.resting() != nil && (f.Warning != "" || errors.Is(err, oci.ErrUnavailable)) {
		f.Silent = o.rest()
	}
	return f, err
}

// postToPeer sends request as JSON to the member id, and returns the response body. It returns
// errNoEgress if that member may not contact upstreams.
func (m *Mirror) post(ctx context.Context, id, path string, request any) (io.ReadCloser, error) {
	body, err := peer.Open(ctx, m.Client, peer.Request{Node: id, Path: path, JSON: request, MaxResponse: maxList})
	switch status := peer.StatusCode(err); {
	case status == http.StatusNotFound && path == verifyPath: // an earlier version, which can still fetch
		return nil, errInside
	case status == http.StatusMisdirectedRequest, status == http.StatusNotFound: // 404: a version that does not mirror
		m.inside.put(id, struct{}{}, insideTime)
		return nil, errInside
	}
	return body, err
}

// The lines of a fetcher's progress stream. Any other line is an error in JSON, and ends the stream.
const (
	stepAlive = "."
	stepGrows = "grows"
	stepWhole = "whole"
)

const (
	beat    = time.Second
	silence = 5 * beat // a peer that sends nothing for this long counts as dead
)

// fetchOnNode sends req to the node id, which may be this one, and returns nil once the mesh has the
// complete blob. It calls onStarted as soon as readers can follow the download.
func (m *Mirror) fetchAt(ctx context.Context, id string, o order, grows func()) error {
	if id == m.ID {
		if !m.Outside {
			m.inside.put(m.ID, struct{}{}, insideTime)
			return errInside
		}
		j := m.fetch(ctx, o)
		select {
		case <-j.grown:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := j.wait(ctx); err != nil {
			return err
		}
		if j.began.Load() {
			grows()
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
	silent := time.AfterFunc(silence, cancel)
	defer silent.Stop()
	o.Passed = oci.Passed(ctx)
	path := fetchPath
	if o.verifyOnly {
		path = verifyPath
	}
	body, err := m.post(ctx, id, path, o)
	if err != nil {
		return err
	}
	defer body.Close()
	for lines := bufio.NewScanner(body); lines.Scan(); {
		silent.Reset(silence)
		switch step := lines.Text(); step {
		case stepAlive:
		case stepGrows:
			grows()
		case stepWhole:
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
	mux.HandleFunc("POST "+askPath, func(w http.ResponseWriter, r *http.Request) {
		var q question
		if err := readJSON(r, &q); err != nil {
			refuse(w, err)
			return
		}
		if !m.Outside {
			w.WriteHeader(http.StatusMisdirectedRequest)
			return
		}
		end := alive(w)
		f, err := m.answer(oci.WithPassed(r.Context(), q.Passed), q)
		end()
		if err != nil {
			f.Failure = oci.EncodeError(err)
		}
		_ = json.NewEncoder(w).Encode(f) // fails only if the peer has disconnected
	})
	mux.HandleFunc("POST "+reportPath, m.serveReports)
	mux.HandleFunc("POST "+syncsPath, m.serveSyncs(refuse))
	mux.HandleFunc("POST "+provenancePath, m.serveProvenance(refuse))
	mux.HandleFunc("POST "+fetchPath, m.serveFetch(refuse))
	mux.HandleFunc("POST "+verifyPath, m.serveFetch(refuse))
	return mux
}

// serveFetch handles fetchPath and verifyPath.
func (m *Mirror) serveFetch(refuse func(http.ResponseWriter, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		o := order{verifyOnly: r.URL.Path == verifyPath}
		if err := readJSON(r, &o); err != nil {
			refuse(w, err)
			return
		}
		u, name, err := m.upstreamForPeer(r.Context(), o.Repo)
		switch {
		case err != nil:
			refuse(w, err)
		case !m.Outside || !u.IsOnline():
			w.WriteHeader(http.StatusMisdirectedRequest)
		default:
			o.Name = name
			tell(w, r, m.fetch(oci.WithPassed(r.Context(), o.Passed), o))
		}
	}
}

func readJSON(r *http.Request, v any) error {
	if err := json.NewDecoder(io.LimitReader(r.Body, maxAnswer)).Decode(v); err != nil {
		return oci.ErrUnsupported.Because("a question that cannot be read")
	}
	return nil
}

// startHeartbeat writes a newline every heartbeatInterval until the returned function is called.
// JSON allows leading whitespace, so the response stays valid.
func alive(w http.ResponseWriter) (end func()) {
	done := make(chan struct{})
	var telling sync.WaitGroup
	telling.Go(func() {
		tick := time.NewTicker(beat)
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
		telling.Wait()
	}
}

// streamProgress writes a line for each change in j's state, and a heartbeat in between, until j
// ends.
func tell(w http.ResponseWriter, r *http.Request, j *job) {
	control := http.NewResponseController(w)
	say := func(step string) bool {
		_, err := io.WriteString(w, step+"\n")
		return err == nil && control.Flush() == nil
	}
	tick := time.NewTicker(beat)
	defer tick.Stop()
	grown := j.grown
	for step := stepAlive; say(step); {
		select {
		case <-r.Context().Done():
			return
		case <-j.done:
			step = stepWhole
			if j.err != nil {
				step = string(oci.EncodeError(j.err))
			}
			say(step)
			return
		case <-grown:
			grown = nil
			if step = stepAlive; j.began.Load() { // otherwise the job has ended, which the next line reports
				step = stepGrows
			}
		case <-tick.C:
			step = stepAlive
		}
	}
}
