package mirror

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestProvenanceStorePrunesUnusedBlobs(t *testing.T) {
	t.Parallel()
	used, unused := digest.FromString("used"), digest.FromString("unused")
	store := &provenanceStore{dir: t.TempDir()}
	for _, d := range []digest.Digest{used, unused} {
		for _, repo := range []string{"a", "b", "a"} {
			if err := store.add(d, []string{repo}); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, minAge := range []time.Duration{time.Hour, -time.Hour} {
		if err := store.prune(t.Context(), minAge, func(d digest.Digest) bool { return d == used }); err != nil {
			t.Fatal(err)
		}
		reopened := &provenanceStore{dir: store.dir}
		if !slices.Equal(reopened.repos(used), []string{"a", "b"}) || (reopened.repos(unused) != nil) != (minAge > 0) {
			t.Errorf("minimum age %s: used %q, unused %q", minAge, reopened.repos(used), reopened.repos(unused))
		}
	}
}

func TestProvenanceStoreRetriesFailedWrite(t *testing.T) {
	t.Parallel()
	d := digest.FromString("layer")
	store := &provenanceStore{dir: filepath.Join(t.TempDir(), "provenance")}
	if err := os.WriteFile(store.dir, nil, 0o600); err != nil { // blocks the directory
		t.Fatal(err)
	}
	if store.add(d, []string{"a"}) == nil {
		t.Fatal("the write did not fail")
	}
	if err := os.Remove(store.dir); err != nil {
		t.Fatal(err)
	}
	if err := store.add(d, []string{"a"}); err != nil {
		t.Fatal(err)
	}
	if got := (&provenanceStore{dir: store.dir}).repos(d); !slices.Equal(got, []string{"a"}) {
		t.Errorf("after a restart the record is %q", got)
	}
}

// newMirrorWithPeer returns a Mirror whose only fetcher is the node "peer", served by handler.
func newMirrorWithPeer(t *testing.T, handler http.HandlerFunc) *Mirror {
	t.Helper()
	s := httptest.NewTLSServer(handler)
	t.Cleanup(s.Close)
	transport := s.Client().Transport.(*http.Transport)
	transport.TLSClientConfig.ServerName = "example.com" // the name in httptest's certificate
	transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, s.Listener.Addr().String())
	}
	members := ring.New([]ring.Node{{ID: "peer", Weight: 1}}, 1)
	m := &Mirror{Config: Config{
		ID: "self", Client: s.Client(), Ring: func() *ring.Ring { return members }, Held: func(digest.Digest) bool { return true },
	}}
	m.lifetime, m.cancel = context.WithCancel(context.Background())
	t.Cleanup(m.Close)
	return m
}

func TestVerificationNamesOldFetchers(t *testing.T) {
	t.Parallel()
	m := newMirrorWithPeer(t, http.NotFound)
	req := fetchRequest{Digest: digest.FromString("layer"), verifyOnly: true}
	if _, err := m.fetchOnAnyNode(t.Context(), &upstreamConfig{}, req, newProgress()); err == nil || !strings.Contains(err.Error(), "earlier version") {
		t.Errorf("error: %v", err)
	}
}

// TestPollSkipsSlowNode: an unresponsive node delays only the first pull, and its late answer counts.
func TestPollSkipsSlowNode(t *testing.T) {
	t.Parallel()
	release := make(chan struct{})
	m := newMirrorWithPeer(t, func(w http.ResponseWriter, _ *http.Request) {
		<-release
		_, _ = w.Write([]byte(`["hr/pay"]`))
	})
	d := digest.FromString("layer")
	began := time.Now()
	const pulls = 20
	for range pulls {
		if m.pollRecorder(t.Context(), "peer", d) == nil {
			t.Error("the poll counts as answered")
		}
	}
	if took := time.Since(began); took > pulls*pollTimeout/2 {
		t.Errorf("%d polls took %s", pulls, took)
	}
	_ = m.pollRecorder(t.Context(), "peer", d) // restarts the request if it has timed out
	close(release)
	m.running.Wait()
	if got := m.provenance.repos(d); !slices.Equal(got, []string{"hr/pay"}) {
		t.Errorf("record %q", got)
	}
}

func TestDropUnheldProvenanceKeepsGuards(t *testing.T) {
	t.Parallel()
	m := &Mirror{Config: Config{
		Held:   func(d digest.Digest) bool { return d == digest.FromString("public/held") },
		Public: func(repo string) bool { return strings.HasPrefix(repo, "public/") },
	}}
	m.provenance.dir = t.TempDir()
	isKept := map[string]bool{"public/held": true, "public/a public/b": false, "public/a hr/pay": true, "hr/pay": true}
	for repos := range isKept {
		d := digest.FromString(repos)
		if err := m.provenance.add(d, strings.Fields(repos)); err != nil {
			t.Fatal(err)
		}
	}
	m.DropUnheldProvenance()
	for repos, want := range isKept {
		if _, err := os.Stat(m.provenance.path(digest.FromString(repos))); (err == nil) != want {
			t.Errorf("the record of %s: %v, want it kept: %v", repos, err, want)
		}
	}
}

// unlinkedBlob is the metadata of a mesh that mirrors registry.example. Two of its repositories name
// every blob, and none links it.
type unlinkedBlob struct{ behind }

func (*unlinkedBlob) BlobHere(string, digest.Digest) (metadata.Blob, error) {
	return metadata.Blob{}, oci.ErrBlobUnknown
}

func (*unlinkedBlob) Homes(_ []digest.Digest, see func(int, string, string) metadata.Look) error {
	see(0, "registry.example/app", "")
	see(0, "registry.example/secret", "")
	return nil
}

// TestCredentialsNeedHeadProof: with any kind of credentials, the mesh may have read a blob in a
// repository that is not open to everyone.
func TestCredentialsNeedHeadProof(t *testing.T) {
	t.Parallel()
	m := New(Config{Catalog: &unlinkedBlob{behind{version: 1}}})
	defer m.Close()
	for name, row := range map[string]struct {
		spec admin.Upstream
		want proof
	}{
		"anonymous":            {admin.Upstream{}, proofNone},
		"a password":           {admin.Upstream{Username: "mesh"}, proofHead},
		"a helper":             {admin.Upstream{Helper: "ecr-login"}, proofHead},
		"a client certificate": {admin.Upstream{ClientCert: "PEM"}, proofHead},
		"offline":              {admin.Upstream{ClientCert: "PEM", Offline: true}, proofNone},
	} {
		u := &upstreamConfig{Folder: "registry.example"}
		u.Upstream = row.spec
		if got, err := m.requiredProof(u, "registry.example/app", digest.FromString("layer")); got != row.want || err != nil {
			t.Errorf("%s: proof %d, %v; want %d", name, got, err, row.want)
		}
	}
}
