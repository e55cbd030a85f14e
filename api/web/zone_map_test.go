package web_test

import (
	"bytes"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

// addShip adds a node in a zone of its own, which stores only what is pulled there, and
// returns what stops it.
func (r *registry) addShip() (ship *registry, stop func()) {
	r.t.Helper()
	return start(r.t, node.Config{
		Name: "aurora", Data: r.t.TempDir(), Zone: "ship", Replicas: 1, Quick: true, Drain: time.Millisecond,
		Listen: "127.0.0.1:0", PeerListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0",
		Join: []string{r.gossip}, SecretFile: r.secret,
	})
}

// TestZones: the first page shows the zones once there are two, and one that is gone.
func TestZones(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		r := newRegistry(t, nil)
		b := r.browser()
		b.get("/").want(200).lacks("Replication in progress", "<h2>Zones and traffic</h2>", "What needs attention")
		ship, stop := r.addShip()
		defer func() { stop() }()
		r.pushImage("", "app", "v1", "")
		b.await("/", "<h2>Zones and traffic</h2>", "Replication in progress", `aria-label="n1, leader, up"`, "<h3>ship</h3>", `aria-label="aurora, non-voter, up"`)
		ship.browser().await("/images/app:v1", "the first pull in this zone downloads it")
		layer := bytes.Repeat([]byte("a layer that has no earlier version"), 10_000)
		path := "/v2/app/blobs/"
		r.push("", http.MethodPost, path+"uploads/?digest="+digest.FromBytes(layer).String(), "application/octet-stream", layer)
		ship.browser().get(path + digest.FromBytes(layer).String()).want(200)
		b.await("/", "Zone ship downloaded 1 layer from zone oslo in full, without a delta: no earlier version.")
		fetch := b.get("/images/app:v1").want(200).form("Prefetch now")
		b.post(fetch, map[string]string{"Origin": "https://evil.example", "Sec-Fetch-Site": "cross-site"}).want(403)
		b.post(strings.Replace(fetch, "zone=ship", "zone=none", 1), nil).want(404, "no member is in zone")
		b.post(fetch, nil).leads("/images/app:v1?fetching=ship")
		whole := func(body string) bool { return strings.Count(body, `<li class="whole">`) == 2 }
		b.awaitThat("/images/app:v1", whole).want(200, "complete").lacks("Prefetch now")
		stop()
		stop = func() {}
		b.await("/", "aurora is unreachable", `<li class="right gone">`, `ship <span class="warn">is down</span>`).
			want(200, "Images can be pulled and pushed, but aurora is unreachable.</h1>", "<strong>Zone ship is down.</strong>", "Start or reconnect aurora.").
			lacks("flotilla failover")
	})
}

func TestHomeShowsALostQuorumAsOneCause(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		voter, stopVoter := start(t, newConfig(t))
		stopVoter = sync.OnceFunc(stopVoter)
		defer stopVoter()

		ship, stopShip := voter.addShip()
		defer stopShip()
		ship.browser().await("/", `aria-label="n1, leader, up"`, `aria-label="aurora, non-voter, up"`)

		stopVoter()
		page := ship.browser().await("/", "<strong>Quorum lost: the mesh is read-only.</strong>")

		page.want(200,
			"<h1>Images can be pulled, but not pushed.</h1>",
			"Start or reconnect n1.",
			"If zone oslo is lost, make sure that it is switched off, then run <code>flotilla failover --to ship</code>",
		)
		page.lacks("Pushes are refused", "still writable")
		if count := strings.Count(page.body, `<li class="todo`); count != 1 {
			t.Errorf("after the only voter was stopped, the first page has %d warnings, want 1:\n%s", count, page.body)
		}
	})
}

// TestFromUpstreams: the first page of a mesh with one zone says what came from outside.
func TestFromUpstreams(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		outside, r := newRegistry(t, nil), newRegistry(t, nil)
		layer := bytes.Repeat([]byte("from outside "), 10_000)
		path := "/v2/%s/blobs/"
		outside.pushImage("", "app", "v1", "")
		outside.push("", http.MethodPost, fmt.Sprintf(path, "app")+"uploads/?digest="+digest.FromBytes(layer).String(), "application/octet-stream", layer)
		r.operate(http.MethodPost, "upstreams", map[string]any{"host": "up.example", "url": outside.url})
		b := r.browser()
		b.get("/").want(200).lacks("from outside the mesh")
		b.get(fmt.Sprintf(path, "up.example/app") + digest.FromBytes(layer).String()).want(200)
		b.await("/", "KiB from outside the mesh (upstreams or a centre).")
	})
}

// TestMap: the zone that exchanges most with others is in the middle.
func TestMap(t *testing.T) {
	var m web.Mesh
	for i, zone := range []string{"a", "b", "hub", "hub", "c"} {
		m.Members = append(m.Members, web.Member{Name: fmt.Sprint("n", i), Zone: zone, Up: zone != "c", State: "as it is", Disk: 100, Used: 10 * i})
	}
	if got := m.Map(); got.Hub.Name != "hub" || got.Hub.Disk != 200 || got.Hub.Used != 25 || got.Rows() != 2 {
		t.Errorf("before any traffic: %+v", got)
	}
	m.Traffic = []web.Traffic{{From: "b", To: "a", Bytes: 5, Saved: 3}, {From: "b", To: "c", Bytes: 4, Whole: 2, Why: "2 full disk"}, {From: "hub", To: "a", Bytes: 1}, {From: "b", To: "left long ago", Bytes: 9}}
	m.Transfers = []web.Transfer{{FromZone: "b", ToZone: "a", Rate: 7}, {FromZone: "b", ToZone: "a", Rate: 1}, {FromZone: "a", ToZone: "a", Rate: 1}}
	got := m.Map()
	if got.Hub.Name != "b" || len(got.Others) != 3 || got.Others[1].Away() != "as it is" || got.Others[2].Away() != "" {
		t.Fatalf("%+v", got)
	}
	if want := (web.Traffic{From: "b", To: "a", Bytes: 5, Saved: 3, Rate: 8}); got.Others[0].From != want || got.Others[0].To != (web.Traffic{}) {
		t.Errorf("the link of a: %+v", got.Others[0])
	}
	if len(got.Cross) != 1 || got.Cross[0].From != "hub" {
		t.Errorf("other links: %+v", got.Cross)
	}
	if len(got.Whole) != 1 || got.Whole[0].To != "c" {
		t.Errorf("links with whole layers: %+v", got.Whole)
	}
	for i := range 9 {
		m.Members = append(m.Members, web.Member{Zone: fmt.Sprint("z", i)})
	}
	if got := m.Map(); got.Rows() != 0 || len(got.Others) != 12 {
		t.Errorf("a map of %d zones has %d rows", len(got.Others)+1, got.Rows())
	}
	m.Members = m.Members[2:4]
	if got := m.Map(); got != nil {
		t.Errorf("a map of one zone: %+v", got)
	}
}
