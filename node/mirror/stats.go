package mirror

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// The reasons for a download from an upstream. They are also metric labels.
const (
	CausePull = "pull" // a client is waiting for it
	CauseKeep = "keep" // a zone has pinned the image
	CauseSync = "sync" // a sync is copying the image
)

// Count holds this node's statistics for one upstream since the node started.
type Count struct {
	Host     string
	Hits     int64            // manifests and blobs that this node served from the mesh's copy
	Misses   int64            // manifests and blobs that it served after a download from the upstream
	Stale    int64            // hits for tags that the upstream did not confirm
	Fetched  int64            // manifests and blobs that this node downloaded itself
	Received map[string]int64 // bytes that this node downloaded, by cause
}

// upstreamStats is a live Count that is safe for concurrent use.
type upstreamStats struct {
	mu         sync.Mutex
	count      Count
	day        string // the UTC date that bytesToday refers to
	bytesToday int64
}

type statsByHost struct {
	mu     sync.Mutex
	byHost map[string]*upstreamStats
}

func (m *Mirror) statsFor(host string) *upstreamStats {
	m.stats.mu.Lock()
	defer m.stats.mu.Unlock()
	t := m.stats.byHost[host]
	if t == nil {
		t = &upstreamStats{count: Count{Host: host, Received: map[string]int64{}}}
		if m.stats.byHost == nil {
			m.stats.byHost = map[string]*upstreamStats{}
		}
		m.stats.byHost[host] = t
	}
	return t
}

// Counts returns this node's statistics for each upstream, sorted by host.
func (m *Mirror) Counts() []Count {
	m.stats.mu.Lock()
	defer m.stats.mu.Unlock()
	var all []Count
	for _, host := range slices.Sorted(maps.Keys(m.stats.byHost)) {
		t := m.stats.byHost[host]
		t.mu.Lock()
		c := t.count
		c.Received = maps.Clone(c.Received)
		t.mu.Unlock()
		all = append(all, c)
	}
	return all
}

// countServed counts one manifest or blob that was served to a client.
func (t *upstreamStats) countServed(fetched, stale bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if fetched {
		t.count.Misses++
	} else {
		t.count.Hits++
	}
	if stale {
		t.count.Stale++
	}
}

// countReceived counts n bytes from the upstream. isFirst is set once for each manifest or blob.
func (t *upstreamStats) countReceived(cause string, n int64, isFirst bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if isFirst {
		t.count.Fetched++
	}
	t.count.Received[cause] += n
	if day := time.Now().UTC().Format(time.DateOnly); day != t.day {
		t.day = day
		t.bytesToday = 0
	}
	t.bytesToday += n
}

func (t *upstreamStats) receivedToday() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.day != time.Now().UTC().Format(time.DateOnly) {
		return 0
	}
	return t.bytesToday
}

// countingBody counts the bytes of a blob download.
type countingBody struct {
	io.ReadCloser
	stats *upstreamStats
	cause string
}

// Read implements io.Reader.
func (c *countingBody) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	c.stats.countReceived(c.cause, int64(n), false)
	return n, err
}

// upstreamReport is one node's view of an upstream, for the status.
type upstreamReport struct {
	Answer    string    `json:"answer,omitempty"` // "ok" or the last error message; empty before the first request
	Reachable bool      `json:"reachable,omitempty"`
	At        time.Time `json:"at,omitzero"`
	PullsLeft *int64    `json:"pullsLeft,omitempty"`
	Today     int64     `json:"today,omitempty"` // bytes downloaded today (UTC)
	// IsLoginRefused is set if Answer is about the password. A fetcher's later success does not refute it.
	IsLoginRefused bool `json:"loginRefused,omitempty"`
}

// localReports returns this node's report for each upstream, by folder.
func (m *Mirror) localReports() map[string]upstreamReport {
	all := map[string]upstreamReport{}
	for _, u := range m.upstreams.Current().All() {
		var r upstreamReport
		if o := m.clients.current(u); o != nil {
			r = o.statusReport()
		}
		r.Today = m.statsFor(u.Host).receivedToday()
		all[u.Folder] = r
	}
	return all
}

func (o *upstreamClient) statusReport() (r upstreamReport) {
	budget := o.registry.Budget()
	o.mu.Lock()
	defer o.mu.Unlock()
	r.At = o.lastResultAt
	r.Reachable = !errors.Is(o.lastErr, oci.ErrUnavailable) && !upstream.IsRefusedLogin(o.lastErr)
	var known *oci.Error
	switch {
	case o.lastResultAt.IsZero():
	case r.Reachable && o.isLoginRefused():
		r.Answer = o.u.Host + " refuses the password; public images are fetched without it"
		r.Reachable = false
		r.IsLoginRefused = true
	case o.lastErr == nil:
		r.Answer = "ok"
	case errors.As(o.lastErr, &known):
		r.Answer = known.Message
	}
	if !budget.Told.IsZero() {
		left := int64(budget.Remaining)
		r.PullsLeft = &left
	}
	return r
}

// recordBackgroundResult records the result of a request of a sync for the status. Unlike
// recordResult it leaves the back-off alone, because a sync has retries of its own.
func (o *upstreamClient) recordBackgroundResult(err error) {
	if errors.Is(err, oci.ErrManifestUnknown) { // syncs look for signatures, most of which do not exist
		err = nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if now := time.Now(); now.After(o.backoffUntil) { // during a back-off, lastErr is its cause
		o.lastErr = err
		o.lastResultAt = now
	}
}

// collectStatuses asks all live members for their reports, and merges them into one status for each
// upstream.
func (m *Mirror) collectStatuses(ctx context.Context, all []*upstreamConfig) []admin.UpstreamStatus {
	if len(all) == 0 {
		return nil
	}

	isDown := func(n ring.Node) bool { return n.Down && n.ID != m.ID }
	fetchReports := func(ctx context.Context, n ring.Node) (reports map[string]upstreamReport, _ error) {
		if n.ID == m.ID {
			return m.localReports(), nil
		}
		body, err := m.postToPeer(ctx, n.ID, reportPath, struct{}{})
		if err != nil {
			return nil, err
		}
		defer body.Close()
		err = json.NewDecoder(io.LimitReader(body, maxSmallMessage)).Decode(&reports)
		return reports, err
	}
	answers, silent := peer.Gather(ctx, m.Ring().Nodes(), isDown, staleTimeout, fetchReports)
	var list []admin.UpstreamStatus
	for _, u := range all {
		s := admin.UpstreamStatus{Upstream: u.Spec(), Reachable: true, Removed: u.Removed}
		if coordinators := m.rankCoordinators(u); len(coordinators) > 0 && u.IsOnline() {
			s.Coordinator = coordinators[0]
		}
		isLoginRefused := false
		for _, a := range answers {
			r := a.Value[u.Folder]
			s.BytesToday += r.Today
			if r.IsLoginRefused || (!isLoginRefused && r.At.After(s.At)) {
				s.At = r.At
				s.Answer = r.Answer
				s.Reachable = r.Reachable
				isLoginRefused = r.IsLoginRefused
			}
			if r.PullsLeft != nil && (s.PullsLeft == nil || *r.PullsLeft < *s.PullsLeft) {
				s.PullsLeft = r.PullsLeft
			}
		}
		isCoordinator := func(n peer.Silent[ring.Node]) bool { return n.Member.ID == s.Coordinator }
		switch {
		case !u.IsOnline():
		case s.Coordinator == "":
			s.Reachable = false
			s.Answer = "no node that is up may contact it: check its zones, and --outside of the nodes"
		case s.At.IsZero() && slices.ContainsFunc(silent, isCoordinator):
			s.Reachable = false
			s.Answer = "unknown, because the node that contacts it does not respond"
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b admin.UpstreamStatus) int { return cmp.Compare(a.Host, b.Host) })
	return list
}

func (m *Mirror) serveReports(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(m.localReports()) // fails only if the peer has disconnected
}
