package mirroragent

import (
	"context"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/kubeapi"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

func writeFile(t *testing.T, name, content string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// cluster answers as the Kubernetes API and as a mesh, at one address.
type cluster struct {
	daemonSet, namespace string // the JSON of their metadata; "" if they do not exist, or "forbidden"
	validTokens          string
	refusals             int32 // requests for the DaemonSet that get 403 before any other answer

	requests atomic.Int32
}

func (c *cluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	refuse := func(code int) {
		w.WriteHeader(code)
		fmt.Fprint(w, `{"kind":"Status","status":"Failure","message":"refused"}`)
	}
	metadata := map[string]string{"/apis/apps/v1/namespaces/ns/daemonsets/agents": c.daemonSet, "/api/v1/namespaces/ns": c.namespace}[r.URL.Path]
	switch {
	case r.URL.Path == "/flotilla/v1/registries":
		fmt.Fprint(w, `{"name":"registry.internal","upstreams":[]}`)
	case r.URL.Path == "/api/v1/namespaces/ns/services/mesh":
		fmt.Fprint(w, `{"kind":"Service","spec":{"clusterIP":"127.0.0.1"}}`)
	case !strings.Contains(c.validTokens, strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")):
		refuse(http.StatusUnauthorized)
	case c.requests.Add(1) <= c.refusals:
		refuse(http.StatusForbidden)
	case metadata == "forbidden":
		refuse(http.StatusForbidden)
	case metadata == "":
		refuse(http.StatusNotFound)
	default:
		fmt.Fprintf(w, `{"kind":"Object","metadata":%s}`, metadata)
	}
}

// TestFilesStayUnlessUninstalled stops an agent for each reason for which Kubernetes stops a pod.
func TestFilesStayUnlessUninstalled(t *testing.T) {
	t.Parallel()
	const present, deleting = `{}`, `{"deletionTimestamp":"2026-01-01T00:00:00Z"}`
	for name, row := range map[string]struct {
		cluster *cluster
		stay    bool
	}{
		"restart or eviction":   {&cluster{daemonSet: present, namespace: present, validTokens: "pod secret"}, true},
		"forced deletion":       {&cluster{daemonSet: present, namespace: present, validTokens: "secret"}, true},
		"new signing key":       {&cluster{daemonSet: present, namespace: present, validTokens: "pod"}, true},
		"the API is starting":   {&cluster{daemonSet: present, namespace: present, validTokens: "pod", refusals: 1}, true},
		"a narrow role":         {&cluster{daemonSet: present, namespace: "forbidden", validTokens: "pod"}, true},
		"the DaemonSet is gone": {&cluster{namespace: present, validTokens: "pod"}, false},
		"foreground deletion":   {&cluster{daemonSet: deleting, namespace: present, validTokens: "pod"}, false},
		"the namespace goes":    {&cluster{daemonSet: present, namespace: deleting, validTokens: "pod"}, false},
		"the role is gone":      {&cluster{validTokens: "pod", refusals: 100}, false},
		"the account is gone":   {&cluster{}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := httptest.NewTLSServer(row.cluster)
			defer server.Close()
			ca := writeFile(t, "ca.crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
			root, address := t.TempDir(), strings.TrimPrefix(server.URL, "https://")
			a := New(Config{
				Server: &url.URL{Scheme: "https", Host: strings.Replace(address, "127.0.0.1", "mesh.invalid", 1)}, CAFile: ca,
				Containerd: runtimeconfig.Managed{Root: root, ConfigFile: "/config.toml", HostsDir: "/certs.d"},
				Log:        slog.New(slog.DiscardHandler), Service: "mesh", DaemonSet: "agents",
				Kubernetes: &kubeapi.Client{Server: server.URL, CAFile: ca, Namespace: "ns", TokenFiles: []string{writeFile(t, "a", "pod"), writeFile(t, "b", "secret\n")}},
			})
			err := a.reconcile(t.Context())
			hosts, _ := os.ReadFile(filepath.Join(root, "certs.d/registry.internal/hosts.toml"))
			if err != nil || !strings.Contains(string(hosts), `server = "`+server.URL) || !strings.Contains(string(hosts), `ca = "/certs.d/flotilla-ca.pem"`) {
				t.Fatalf("%v\n%s", err, hosts)
			}
			stopped, stop := context.WithCancel(t.Context())
			stop()
			err = a.Run(stopped)
			if left, _ := os.ReadDir(root); err != nil || (len(left) > 0) != row.stay {
				t.Errorf("%v, and the machine has %v", err, left)
			}
		})
	}
}

func TestAnAgentRestoresNothingWithoutAClearSignOrOfAnotherOwner(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		statuses         []int // of the answers; the agent is killed during a further request
		daemonSet, owner string
		wantLog          string
	}{
		"a refusal, and then an outage": {statuses: []int{http.StatusForbidden, http.StatusServiceUnavailable}, daemonSet: "agents", wantLog: "it is unknown"},
		"no DaemonSet is named":         {statuses: []int{http.StatusNotFound}},
		"the files are another's":       {statuses: []int{http.StatusNotFound}, daemonSet: "agents", owner: "other", wantLog: "restoring"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var requests atomic.Int32
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
				i := int(requests.Add(1)) - 1
				if i >= len(row.statuses) {
					cancel()
					return
				}
				w.WriteHeader(row.statuses[i])
				fmt.Fprint(w, `{"kind":"Status","status":"Failure"}`)
			}))
			defer server.Close()
			files := runtimeconfig.Managed{Root: t.TempDir(), ConfigFile: "/config.toml", HostsDir: "/certs.d", Owner: row.owner}
			if _, _, err := files.Apply(runtimeconfig.Setup{CAPEM: "certificates\n"}); err != nil {
				t.Fatal(err)
			}
			files.Owner = ""
			var log strings.Builder
			a := New(Config{
				Containerd: files,
				DaemonSet:  row.daemonSet,
				Log:        slog.New(slog.NewTextHandler(&log, nil)),
				Kubernetes: &kubeapi.Client{Server: server.URL, CAFile: writeFile(t, "ca.crt", ""), Namespace: "ns", TokenFiles: []string{writeFile(t, "token", "pod")}},
			})

			err := a.restoreIfUninstalled(ctx)

			if left, _ := os.ReadDir(files.Root); err != nil || len(left) == 0 || !strings.Contains(log.String(), row.wantLog) {
				t.Errorf("the machine has %v, %v, after the log %q; want the files kept, and %q", left, err, &log, row.wantLog)
			}
		})
	}
}

// TestSilentAPIIsNoUninstall: the API may be down before the machine is, as when a whole cluster reboots.
func TestSilentAPIIsNoUninstall(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.NotFound(w, r) // the page of a proxy, and no Kubernetes object
	}))
	defer server.Close()
	k := &kubeapi.Client{Server: server.URL, CAFile: writeFile(t, "ca.crt", ""), Namespace: "ns", TokenFiles: []string{writeFile(t, "token", "pod")}}
	if _, err := k.Get(ctx, "/"); err == nil {
		t.Error("a 404 that is not the API's counts as an answer")
	}
	cancel()
	if isUninstalled, err := isDaemonSetDeleted(ctx, k, "agents"); isUninstalled || err == nil {
		t.Errorf("without an answer: %t, %v", isUninstalled, err)
	}
}

func TestFailingAPIIsNoSignThatTheDaemonSetExists(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		defer cancel()
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()

		// The agent is stopped once it has read the answer, and closed the connection.
		const body = `{"kind":"Status"}`
		fmt.Fprintf(conn, "HTTP/1.1 503 Service Unavailable\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
		_, _ = io.Copy(io.Discard, conn)
	}))
	defer server.Close()
	k := &kubeapi.Client{Server: server.URL, CAFile: writeFile(t, "ca.crt", ""), Namespace: "ns", TokenFiles: []string{writeFile(t, "token", "pod")}}

	isUninstalled, err := isDaemonSetDeleted(ctx, k, "agents")

	if isUninstalled || err == nil {
		t.Errorf("after a 503, the DaemonSet is deleted: %t, %v; want an error", isUninstalled, err)
	}
}
