package catalogtest

import (
	"context"
	"crypto/ed25519"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// NodeID is the ID of the member that Found starts.
const NodeID = "00000000-0000-4000-8000-000000000001"

// MediaTypes are those of the manifests of one format.
type MediaTypes struct{ Image, Index string }

// OCI returns the media types of OCI's format.
func OCI() MediaTypes { return MediaTypes{oci.TypeImage, oci.TypeIndex} }

// RunWithMediaTypes runs test under simnet.Run with OCI's media types, and then with Docker's.
func RunWithMediaTypes(t *testing.T, test func(*testing.T, MediaTypes)) {
	run := func(name string, types MediaTypes) {
		t.Run(name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) { test(t, types) })
		})
	}
	run("oci", OCI())
	run("docker", MediaTypes{oci.TypeDockerImage, oci.TypeDockerList})
}

// Mesh describes a mesh of one member.
type Mesh struct {
	Config  metadata.Config // see Open
	Cluster metadata.Cluster
	Self    metadata.Member
}

// Found returns the catalog of a new mesh of one, which is closed when the test ends. It waits for no
// election timeout. Each of changes may modify the defaults.
func Found(t testing.TB, changes ...func(*Mesh)) *metadata.Catalog {
	t.Helper()
	m := Mesh{
		Config:  metadata.Config{Dir: t.TempDir(), ID: NodeID, Timing: metadata.Timing{Proof: time.Minute}}, // a busy machine fails no read
		Cluster: metadata.Cluster{ID: "4e1d7c6a-8b2f-4f0e-b9a3-5c7d9e1f2a34", Epoch: 1, Replicas: 1},
		Self:    metadata.Member{ID: NodeID, Name: "n1", Key: make([]byte, ed25519.PublicKeySize), Zone: "a", Weight: 1, Level: metadata.FeatureLevel},
	}
	for _, change := range changes {
		change(&m)
	}
	m.Config.MinLevel = m.Self.Level // a test may write the data of an old level

	// Founding may take no simulated time. Log times must still tell it from what the test does before and after.
	time.Sleep(time.Millisecond)
	defer time.Sleep(time.Millisecond)
	catalog, _ := Open(t, m.Config)
	t.Cleanup(func() { _ = catalog.Close() })
	requireSuccess(t, catalog.Found(t.Context(), m.Cluster, m.Self))
	return catalog
}

// Open opens a replica, which the caller must close. cfg needs Dir and ID. Without Dial, the replica knows
// no other member, and needs neither Client nor Alive.
func Open(t testing.TB, cfg metadata.Config) (catalog *metadata.Catalog, raftAddr string) {
	t.Helper()
	ln, err := simnet.Of(t).Listen("tcp", "127.0.0.1:0")
	requireSuccess(t, err)
	cfg.Listener = ln
	cfg.Log = slog.New(slog.DiscardHandler)
	cfg.OnMembers = func([]metadata.Member, metadata.Cluster) {}
	cfg.Fatal = func(err error) { t.Errorf("fatal: %v", err) }
	if cfg.Dial == nil {
		cfg.Dial = func(context.Context, string) (net.Conn, error) { return nil, errors.New("no other member exists") }
		cfg.Client, cfg.Alive = http.DefaultClient, func() []string { return []string{cfg.ID} }
	}
	catalog, err = metadata.Open(cfg)
	requireSuccess(t, err)
	return catalog, ln.Addr().String()
}
