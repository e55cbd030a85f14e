package api_test

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// delayedConn delays each write, in simulated time.
type delayedConn struct{ net.Conn }

func (c delayedConn) Write(p []byte) (int, error) {
	time.Sleep(100 * time.Millisecond)
	return c.Conn.Write(p)
}

// peerTransport hands the requests of the member caller to a catalog.
type peerTransport struct {
	caller string
	to     *atomic.Pointer[metadata.Catalog]
}

func (p peerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(peer.WithCaller(r.Context(), p.caller))
	if r.Body == nil {
		r.Body = http.NoBody
	}
	w := httptest.NewRecorder()
	p.to.Load().PeerHandler().ServeHTTP(w, r)
	return w.Result(), nil
}

func requireSuccess(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// openLaggingCatalogs returns a leader, and a non-voter that gets the log late. Requests between them take no time.
func openLaggingCatalogs(t *testing.T) (leader, follower *metadata.Catalog) {
	ids := []string{selfID, "00000000-0000-4000-8000-000000000002"}
	var catalogs [2]atomic.Pointer[metadata.Catalog]
	var members [2]metadata.Member
	for i, id := range ids {
		listener, err := simnet.Of(t).Listen("tcp", "127.0.0.1:0")
		requireSuccess(t, err)
		key, _, err := ed25519.GenerateKey(nil)
		requireSuccess(t, err)
		members[i] = metadata.Member{
			ID: id, Name: fmt.Sprint("n", i), Key: key, Address: listener.Addr().String(),
			Zone: "default", Weight: 1, Level: metadata.FeatureLevel,
		}

		catalog, err := metadata.Open(metadata.Config{
			Dir: t.TempDir(), ID: id, Listener: listener, NoVote: i > 0,
			Dial: func(ctx context.Context, _ string) (net.Conn, error) {
				conn, err := simnet.Of(t).DialContext(ctx, "tcp", members[1-i].Address)
				return delayedConn{conn}, err
			},
			Client:    &http.Client{Transport: peerTransport{id, &catalogs[1-i]}},
			Alive:     func() []string { return slices.Clone(ids) },
			OnMembers: func([]metadata.Member, metadata.Cluster) {},
			Fatal:     func(err error) { t.Errorf("fatal: %v", err) },
			Timing:    metadata.Timing{Proof: time.Minute},
		})
		requireSuccess(t, err)
		t.Cleanup(func() { _ = catalog.Close() })
		catalogs[i].Store(catalog)
	}

	leader = catalogs[0].Load()
	requireSuccess(t, leader.Found(t.Context(), metadata.Cluster{ID: "4e1d7c6a-8b2f-4f0e-b9a3-5c7d9e1f2a34", Replicas: 1}, members[0]))
	requireSuccess(t, leader.Join(t.Context(), members[1]))
	return leader, catalogs[1].Load()
}

// serveCatalog returns a node with the disk of n, and another catalog.
func (n *node) serveCatalog(t *testing.T, catalog *metadata.Catalog) *node {
	cfg := n.cfg
	authority, err := auth.New(auth.Config{
		Settings: api.Settings(catalog), Mesh: func() string { return catalog.Cluster().ID }, Cost: 4, Log: cfg.Log,
	})
	requireSuccess(t, err)
	cfg.Catalog = catalog
	cfg.Auth = authority

	handler, err := api.New(cfg)
	requireSuccess(t, err)
	server := simnet.Of(t).StartServer(handler)
	t.Cleanup(server.Close)
	return &node{url: server.URL, client: n.client, catalog: catalog, auth: authority}
}

// Each request reaches the follower before the push that decides it.
func TestLaggingReplicaCatchesUpBeforeItDecides(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		base := newNode(t, nil)
		ahead, behind := openLaggingCatalogs(t)
		leader := base.serveCatalog(t, ahead)
		follower := base.serveCatalog(t, behind)
		for _, name := range []string{root, alice, bob, carol} {
			_, _, err := leader.auth.AddUser(t.Context(), "test", name, strings.Repeat(name, 3), name == root)
			requireSuccess(t, err)
		}
		leader.apply(t, policy)

		catchUp := func() {
			requireSuccess(t, behind.Sync(t.Context()))
			follower.do(t, "GET", "/v2/", as(alice), nil).want(t, 200, nil) // the first login syncs by itself
		}
		askBehind := func(method, path string, h head, body any) reply {
			t.Helper()
			if behind.Applied() >= ahead.Applied() {
				t.Fatalf("%s %s: the follower is current, want it behind", method, path)
			}
			return follower.do(t, method, path, h, body)
		}
		sign := func(repo string, image digest.Digest) (tag string) {
			tag = oci.AttachmentTags(image)[0]
			leader.do(t, "PUT", "/v2/"+repo+"/manifests/"+tag, with(alice, oci.TypeIndex), `{"schemaVersion":2,"manifests":[]}`).want(t, 201, nil)
			return tag
		}

		// The tag v1 is immutable, which protects its layers and its signature.
		catchUp()
		image, layer := leader.stock(t, "team-a/app", "v1")
		askBehind("DELETE", "/v2/team-a/app/blobs/"+layer.String(), as(alice), nil).refused(t, 403, "DENIED")
		askBehind("DELETE", "/v2/team-a/app/manifests/"+sign("team-a/app", image), as(alice), nil).refused(t, 403, "DENIED")

		// A manifest finds its blobs.
		for i, mediaType := range []string{oci.TypeImage, oci.TypeDockerImage} {
			repo := fmt.Sprint("team-a/pushed", i)
			leader.stock(t, repo, "latest")
			body := `{"schemaVersion":2,"layers":[],"config":` + descriptor("application/x-test", "config of "+repo) + "}"
			askBehind("PUT", "/v2/"+repo+"/manifests/next", with(alice, mediaType), body).want(t, 201, nil)
		}

		// A mount finds its source.
		image, layer = leader.stock(t, "team-a/source", "latest")
		askBehind("POST", "/v2/team-a/app/blobs/uploads/?mount="+layer.String(), as(alice), nil).want(t, 201, nil)

		// A promotion finds a new tag, and takes the signature along.
		leader.stock(t, "team-a/source", "new")
		signature := sign("team-a/source", image)
		promotion := `{"from":"team-a/source","image":"new","repository":"team-a/target","tag":"latest"}`
		askBehind("POST", "/flotilla/v1/tags/promote", with(alice, "application/json"), promotion).want(t, 200, nil)
		leader.do(t, "GET", "/v2/team-a/target/manifests/"+signature, as(alice), nil).want(t, 200, nil)
	})
}

// A replica that cannot catch up does not know that a blob is absent.
func TestOnlyAnIncompleteImageNeedsTheLeaderToBeConfirmed(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		base := newNode(t, nil)
		ahead, behind := openLaggingCatalogs(t)
		leader := base.serveCatalog(t, ahead)
		complete, _ := leader.stock(t, "complete", "v1")
		incomplete, layer := leader.stock(t, "incomplete", "v1")
		leader.do(t, "DELETE", "/v2/incomplete/blobs/"+layer.String(), nil, nil).want(t, 202, nil)
		requireSuccess(t, behind.Sync(t.Context()))

		requireSuccess(t, ahead.Close())

		if err := api.ConfirmImage(t.Context(), behind, base.cfg.Blobs, "complete", complete, oci.WalkFilter{}); err != nil {
			t.Errorf("a complete image without a leader: got %v, want it confirmed", err)
		}
		if err := api.ConfirmImage(t.Context(), behind, base.cfg.Blobs, "incomplete", incomplete, oci.WalkFilter{}); !errors.Is(err, oci.ErrUnavailable) {
			t.Errorf("an incomplete image without a leader: got %v, want %v", err, oci.ErrUnavailable)
		}
	})
}
