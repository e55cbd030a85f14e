package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node"
)

const password = "a long password"

// startNode starts a mesh of one node in dir, and returns the operator's configuration.
func startNode(ctx context.Context, on network.Network, dir string) (_ client.Config, stop func(), _ error) {
	n, err := node.Start(ctx, node.Config{
		Name: "n1", Zone: "shore", Data: dir, Weight: 1, Quick: true, Drain: time.Second, Log: slog.New(slog.DiscardHandler),
		Listen: "127.0.0.1:0", PeerListen: "127.0.0.1:0", GossipListen: "127.0.0.1:0", Network: on,
	})
	if err != nil {
		return client.Config{}, nil, err
	}
	if err := n.AwaitReady(ctx); err != nil {
		n.Stop()
		return client.Config{}, nil, err
	}
	token := func() (string, error) { return node.OperatorToken(filepath.Join(dir, "mesh.secret"), time.Now()) }
	return client.Config{Server: "http://" + n.Addr(), Token: token}, n.Stop, nil
}

// startExampleMesh starts a mesh with the administrator ann.
func startExampleMesh() (server string, stop func()) {
	dir, err := os.MkdirTemp("", "flotilla-example-")
	if err != nil {
		log.Fatal(err)
	}
	config, stopNode, err := startNode(context.Background(), network.Network{}, dir)
	if err == nil {
		_, err = client.New(config).AddAccount(context.Background(), admin.NewAccount{Name: "ann", Kind: admin.UserAccount, Password: password, Admin: true})
	}
	if err != nil {
		log.Fatal(err)
	}
	return config.Server, func() { stopNode(); _ = os.RemoveAll(dir) }
}

// newMesh starts a mesh of one node, and returns its operator's client and its URL.
func newMesh(t *testing.T) (*client.Client, string) {
	t.Helper()
	if testing.Short() {
		t.Skip("runs a mesh")
	}
	config, stop, err := startNode(t.Context(), network.New(simnet.Of(t)), t.TempDir())
	check(t, err)
	t.Cleanup(stop)
	return newClient(t, config), config.Server
}

// newClient returns a client on the test's network.
func newClient(t *testing.T, config client.Config) *client.Client {
	config.HTTPClient = simnet.Of(t).Client()
	return client.New(config)
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// expect fails the test if a call failed, or if its result is not right.
func expect(t *testing.T, result any, err error, right bool) {
	t.Helper()
	if err != nil || !right {
		t.Fatalf("got %+v, error %v", result, err)
	}
}

func expectStatus(t *testing.T, err error, want int) {
	t.Helper()
	if got := client.StatusCode(err); got != want {
		t.Fatalf("status %d (%v), want %d", got, err, want)
	}
}

// pushIndex pushes an empty index under a tag.
func pushIndex(t *testing.T, server, repo, tag string) digest.Digest {
	t.Helper()
	body := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[]}`, oci.TypeIndex)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPut, server+"/v2/"+repo+"/manifests/"+tag, strings.NewReader(body))
	check(t, err)
	req.Header.Set("Content-Type", oci.TypeIndex)
	resp, err := simnet.Of(t).Client().Do(req)
	check(t, err)
	defer resp.Body.Close()
	expect(t, resp.Status, nil, resp.StatusCode == http.StatusCreated)
	return digest.FromString(body)
}

func TestMeshCalls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, _ := newMesh(t)
		ctx := t.Context()
		check(t, c.Ping(ctx))
		check(t, c.SetCopies(ctx, 2))
		check(t, c.SetUntaggedRetention(ctx, 720*time.Hour))
		status, err := c.Status(ctx)
		expect(t, status, err, status.Node.Name == "n1" && status.Cluster.Replicas == 2 && status.Cluster.UntaggedAfter == 720*time.Hour)
		identity, err := c.Identify(ctx)
		expect(t, identity, err, identity.MeshID == status.Cluster.ID)
		hash, err := c.StateHash(ctx)
		expect(t, hash, err, hash.Index > 0 && len(hash.SHA256) == 64)

		check(t, c.CancelDrain(ctx, "n1"))
		for _, call := range []func(context.Context, string) error{c.Drain, c.RemoveMember} {
			err := call(ctx, "absent")
			expectStatus(t, err, http.StatusNotFound)
			expect(t, err, nil, strings.Contains(err.Error(), "absent")) // not the 404 of a wrong path
		}

		check(t, c.Scrub(ctx))
		check(t, c.CollectGarbage(ctx))
		garbage, err := c.Garbage(ctx, client.NoLimit)
		expect(t, garbage, err, len(garbage.Entries) == 0)
		dropped, err := c.PurgeDeleted(ctx)
		expect(t, dropped, err, dropped.Bytes == 0)
	})
}

func TestImageCalls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, server := newMesh(t)
		ctx := t.Context()
		pushed := pushIndex(t, server, "team/app", "v1")
		pushIndex(t, server, "other", "v1")

		tagged, err := c.SetTag(ctx, "team/app", "v1", "stable")
		expect(t, tagged, err, tagged == pushed)
		images, err := c.Images(ctx, "team/**")
		expect(t, images, err, len(images.Images) == 1 && images.Images[0].Tags == 2)
		outline, err := c.Outline(ctx, "team/app", pushed.String()[:19])
		expect(t, outline, err, outline.Digest == pushed && len(outline.Tags) == 2)

		query := client.ImageQuery{Repo: "team/app", Ref: "v1", Zone: "shore"}
		check(t, c.Prefetch(ctx, query))
		found, err := c.Where(ctx, query)
		expect(t, found, err, found.Digest == pushed)

		check(t, c.DeleteManifest(ctx, "team/app", "v1"))
		tags, err := c.Tags(ctx, "team/app")
		expect(t, tags, err, len(tags.Tags) == 1 && tags.Tags[0].Tag == "stable")
		page, err := c.History(ctx, client.HistoryQuery{Repo: "team/app", Tag: "v1", Limit: 1})
		expect(t, page, err, len(page.Changes) == 1 && page.Changes[0].Change == admin.ChangeRemoved && page.More)
		page, err = c.History(ctx, client.HistoryQuery{Repo: "team/app", Tag: "v1", Before: page.Changes[0].Number})
		expect(t, page, err, len(page.Changes) == 1 && page.Changes[0].Change == admin.ChangeSet)

		_, err = c.Tags(ctx, "absent")
		var refusal *client.Error
		expect(t, err, nil, errors.As(err, &refusal) && refusal.Code == "NAME_UNKNOWN")
	})
}

func TestPinAndMirrorCalls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, _ := newMesh(t)
		_, upstreamURL := newMesh(t)
		ctx := t.Context()

		pin := admin.Pin{Zone: "shore", Repo: "base/**", Tag: "v*"}
		pinned, err := c.AddPin(ctx, pin)
		expect(t, pinned, err, pinned.Everywhere)
		pinStatus, err := c.PinStatus(ctx)
		expect(t, pinStatus, err, len(pinStatus.Pins) == 1 && pinStatus.Pins[0].Pin == pin)
		_, err = c.RemovePin(ctx, pin)
		check(t, err)
		pins, err := c.Pins(ctx)
		expect(t, pins, err, len(pins.Pins) == 0)

		const host, repo = "registry.example", "registry.example/app"
		_, err = c.AddUpstream(ctx, admin.Upstream{Host: host, URL: upstreamURL})
		check(t, err)
		upstreams, err := c.Upstreams(ctx)
		expect(t, upstreams, err, len(upstreams.Upstreams) == 1 && upstreams.Upstreams[0].Host == host)
		_, err = c.AddSync(ctx, admin.Sync{Repo: repo})
		check(t, err)
		check(t, c.RunSync(ctx, repo))
		syncStatus, err := c.SyncStatus(ctx)
		expect(t, syncStatus, err, len(syncStatus.Syncs) == 1 && syncStatus.Syncs[0].Repo == repo)
		_, err = c.RemoveSync(ctx, repo)
		check(t, err)
		syncs, err := c.Syncs(ctx)
		expect(t, syncs, err, len(syncs.Syncs) == 0)
		_, err = c.RemoveUpstream(ctx, host)
		check(t, err)
	})
}

func TestAccessCalls(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c, server := newMesh(t)
		ctx := t.Context()
		added, err := c.AddAccount(ctx, admin.NewAccount{Name: "ci", Kind: admin.RobotAccount, Admin: true})
		check(t, err)
		rotated, err := c.RotateSecret(ctx, "ci", admin.NewSecret{})
		check(t, err)
		_, err = newClient(t, client.Config{Server: server, Account: "ci", Password: added.Secret}).Accounts(ctx)
		expectStatus(t, err, http.StatusUnauthorized)
		accounts, err := newClient(t, client.Config{Server: server, Account: "ci", Password: rotated.Secret}).Accounts(ctx)
		expect(t, accounts, err, len(accounts.Accounts) == 1)

		_, err = c.SetAdmin(ctx, "ci", false) // the last administrator
		expectStatus(t, err, http.StatusConflict)

		before, err := c.Policy(ctx, false)
		check(t, err)
		for _, dryRun := range []bool{true, false} {
			applied, err := c.ApplyPolicy(ctx, []byte(`anonymous: {pull: ["public/**"]}`), dryRun)
			expect(t, applied, err, strings.Contains(applied.Changes, "public/**"))
		}
		_, err = c.ApplyPolicy(ctx, before, false)
		expectStatus(t, err, http.StatusPreconditionFailed)

		done, err := c.RevokeTokens(ctx)
		expect(t, done, err, done.Everywhere)
		_, err = c.RemoveAccount(ctx, "ci", false)
		expectStatus(t, err, http.StatusConflict)
		_, err = c.RemoveAccount(ctx, "ci", true)
		check(t, err)
	})
}

func TestBackupAndRestore(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		from, server := newMesh(t)
		to, _ := newMesh(t)
		pushed := pushIndex(t, server, "app", "v1")
		archive, err := from.Backup(t.Context(), true)
		check(t, err)
		defer archive.Close()
		b, err := io.ReadAll(archive)
		check(t, err)
		_, err = to.Restore(t.Context(), bytes.NewReader(b))
		check(t, err)
		outline, err := to.Outline(t.Context(), "app", "v1")
		expect(t, outline, err, outline.Digest == pushed)
	})
}
