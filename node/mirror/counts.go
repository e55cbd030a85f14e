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

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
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
type tally struct {
	mu    sync.Mutex
	count Count
	day   string // the UTC date that bytesToday refers to
	today int64
}

type tallies struct {
	mu     sync.Mutex
	byHost map[string]*tally
}

func (m *Mirror) counts(host string) *tally {
	m.tallies.mu.Lock()
	defer m.tallies.mu.Unlock()
	t := m.tallies.byHost[host]
	if t == nil {
		t = &tally{count: Count{Host: host, Received: map[string]int64{}}}
		if m.tallies.byHost == nil {
			m.tallies.byHost = map[string]*tally{}
		}
		m.tallies.byHost[host] = t
	}
	return t
}

// Counts returns this node's statistics for each upstream, sorted by host.
func (m *Mirror) Counts() []Count {
	m.tallies.mu.Lock()
	defer m.tallies.mu.Unlock()
	var all []Count
	for _, host := range slices.Sorted(maps.Keys(m.tallies.byHost)) {
		t := m.tallies.byHost[host]
		t.mu.Lock()
		c := t.count
		c.Received = maps.Clone(c.Received)
		t.mu.Unlock()
		all = append(all, c)
	}
	return all
}

// countServed counts one manifest or blob that was served to a client.
func (t *tally) served(fetched, stale bool) {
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
func (t *tally) received(cause string, n int64, first bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if first {
		t.count.Fetched++
	}
	t.count.Received[cause] += n
	if day := time.Now().UTC().Format(time.DateOnly); day != t.day {
		t.day, t.today = day, 0
	}
	t.today += n
}

func (t *tally) receivedToday() int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.day != time.Now().UTC().Format(time.DateOnly) {
		return 0
	}
	return t.today
}

// countingBody counts the bytes of a blob download.
type counted struct {
	io.ReadCloser
	tally *tally
	cause string
}

// Read implements io.Reader.
func (c *counted) Read(p []byte) (int, error) {
	n, err := c.ReadCloser.Read(p)
	c.tally.received(c.cause, int64(n), false)
	return n, err
}

// upstreamReport is one node's view of an upstream, for the status.
type report struct {
	Answer    string    `json:"answer,omitempty"` // "ok" or the last error message; empty before the first request
	Reachable bool      `json:"reachable,omitempty"`
	At        time.Time `json:"at,omitzero"`
	PullsLeft *int64    `json:"pullsLeft,omitempty"`
	Today     int64     `json:"today,omitempty"` // bytes downloaded today (UTC)
}

// localReports returns this node's report for each upstream, by folder.
func (m *Mirror) reports() map[string]report {
	all := map[string]report{}
	m.clients.mu.Lock()
	defer m.clients.mu.Unlock()
	for folder, o := range m.clients.byFolder {
		r := o.report()
		r.Today = m.counts(o.u.Host).receivedToday()
		all[folder] = r
	}
	return all
}

func (o *upstreamClient) report() (r report) {
	budget := o.registry.Budget()
	o.mu.Lock()
	defer o.mu.Unlock()
	r.At, r.Reachable = o.at, !errors.Is(o.last, oci.ErrUnavailable) && !upstream.IsRefusedLogin(o.last)
	var known *oci.Error
	switch {
	case o.at.IsZero():
	case o.last == nil:
		r.Answer = "ok"
	case errors.As(o.last, &known):
		r.Answer = known.Message
	}
	if !budget.Told.IsZero() {
		left := int64(budget.Remaining)
		r.PullsLeft = &left
	}
	return r
}

// collectStatuses asks all live members for their reports, and merges them into one status for each
// upstream.
func (m *Mirror) statuses(ctx context.Context, all []*upstreamConfig) []api.UpstreamStatus {
	nodes := m.Ring().Nodes()
	heard := make([]map[string]report, len(nodes))
	var asking sync.WaitGroup
	slots := make(chan struct{}, 8)
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for i, n := range nodes {
		if n.ID == m.ID {
			heard[i] = m.reports()
			continue
		}
		if n.Down {
			continue
		}
		asking.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			if body, err := m.post(ctx, n.ID, reportPath, struct{}{}); err == nil {
				_ = json.NewDecoder(io.LimitReader(body, maxAnswer)).Decode(&heard[i]) // an unreadable report counts as none
				_ = body.Close()
			}
		})
	}
	asking.Wait()
	var list []api.UpstreamStatus
	for _, u := range all {
		s := api.UpstreamStatus{Upstream: u.Spec(), Reachable: true, Removed: u.Removed}
		if who := m.coordinators(u); len(who) > 0 && u.IsOnline() {
			s.Coordinator = who[0]
		}
		for _, reports := range heard {
			r := reports[u.Folder]
			s.BytesToday += r.Today
			if r.At.After(s.At) {
				s.At, s.Answer, s.Reachable = r.At, r.Answer, r.Reachable
			}
			if r.PullsLeft != nil && (s.PullsLeft == nil || *r.PullsLeft < *s.PullsLeft) {
				s.PullsLeft = r.PullsLeft
			}
		}
		list = append(list, s)
	}
	slices.SortFunc(list, func(a, b api.UpstreamStatus) int { return cmp.Compare(a.Host, b.Host) })
	return list
}

func (m *Mirror) serveReports(w http.ResponseWriter, _ *http.Request) {
	_ = json.NewEncoder(w).Encode(m.reports()) // fails only if the peer has disconnected
}
