package mirroragent

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/runtimeconfig"
)

const (
	receipt     = "reached-the-mesh-1"
	registryKey = "version = 2\n[plugins.'io.containerd.grpc.v1.cri'.registry]\n"
	oneDir      = registryKey + "config_path = '/certs.d'\n"
	twoDirs     = registryKey + "config_path = '/certs.d:/other.d'\n"
	inline      = registryKey + "mirrors.'docker.io'.endpoint = ['https://m.example']\n"
)

// fakeRuntime serves the CRI. "make agent" checks the same against real versions of containerd.
type fakeRuntime struct {
	name, config string
	pinned       []string
	bypassed     string // the beginning of the images that do not reach the mesh

	mu     sync.Mutex
	probed []string // hosts
}

func (f *fakeRuntime) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	var response []byte
	switch filepath.Base(r.URL.Path) {
	case "Version":
		response = slices.Concat(encodeField(2, []byte(f.name)), encodeField(3, []byte("v2.1.4")))
	case "Status":
		response = encodeField(2, slices.Concat(encodeField(1, []byte("config")), encodeField(2, []byte(f.config))))
	case "ListImages":
		response = encodeField(1, encodeField(2, []byte("a.example/unpinned-pause:1")))
		for _, name := range f.pinned {
			response = append(response, encodeField(1, append(protowire.AppendTag(encodeField(2, []byte(name)), 8, protowire.VarintType), 1))...)
		}
	case "PullImage":
		image, answer := protoMessage(body[grpcHeaderSize:]).fields(1)[0].text(1), receipt
		host, _, _ := strings.Cut(image, "/")
		f.mu.Lock()
		f.probed = append(f.probed, host)
		f.mu.Unlock()
		if f.bypassed != "" && strings.HasPrefix(image, f.bypassed) {
			answer = "reached-the-mesh-2"
		}
		w.Header().Set("Grpc-Status", "2")
		w.Header().Set("Grpc-Message", url.PathEscape(fmt.Sprintf("failed to pull and unpack image %q: %q in header not a valid digest", image, answer)))
		return
	}
	w.Write(append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(response))), response...))
	w.Header().Set(http.TrailerPrefix+"Grpc-Status", "0")
	http.NewResponseController(w).Flush()
}

// takeProbed returns the hosts that were probed since the last call.
func (f *fakeRuntime) takeProbed() (hosts string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	hosts, f.probed = strings.Join(f.probed, " "), nil
	return hosts
}

// newAgent returns an agent for a machine with that config.toml and runtime, which may be nil.
func newAgent(t *testing.T, config string, runtime *fakeRuntime, list admin.RegistryList) *Agent {
	t.Helper()
	mesh := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(list) }))
	t.Cleanup(mesh.Close)
	cfg := Config{
		Server: &url.URL{Scheme: "http", Host: mesh.Listener.Addr().String()}, Username: "machines", PasswordFile: writeFile(t, "password", "secret"),
		Containerd: runtimeconfig.Managed{Root: filepath.Dir(writeFile(t, "config.toml", config)), ConfigFile: "/config.toml"},
		Interval:   time.Hour, Log: slog.New(slog.DiscardHandler),
	}
	if runtime != nil {
		dir, err := os.MkdirTemp("", "cri") // t.TempDir is too long for a socket
		if err != nil {
			t.Fatal(err)
		}
		cfg.RuntimeSocket = filepath.Join(dir, "socket")
		listener, err := net.Listen("unix", cfg.RuntimeSocket)
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: runtime, Protocols: new(http.Protocols)}
		server.Protocols.SetUnencryptedHTTP2(true)
		go server.Serve(listener)
		t.Cleanup(func() { server.Close(); os.RemoveAll(dir) })
	}
	return New(cfg)
}

func expectVerdict(t *testing.T, a *Agent, want, wantCause string) {
	t.Helper()
	a.updateReadiness(a.reconcile(t.Context()))
	readiness := httptest.NewRecorder()
	a.ServeHTTP(readiness, nil)
	verdict, cause := a.readVerdict()
	if verdict != want || !strings.Contains(cause, wantCause) || strings.Contains(cause, admin.ProbeTagPrefix) ||
		(readiness.Code == http.StatusOK) == (want == admin.MachineBypassesMesh) {
		t.Errorf("%s (%s) with the readiness %d, want %s (%s)", verdict, cause, readiness.Code, want, wantCause)
	}
}

func newRegistryList() admin.RegistryList {
	return admin.RegistryList{Name: "mesh.example", ProbeReceipt: receipt, Upstreams: []admin.Registry{{Host: "*"}, {Host: "docker.io"}, {Host: "word"}}}
}

const allProbes = "flotilla-probe.invalid any.flotilla-probe.invalid docker.io mesh.example"

func TestVerdict(t *testing.T) {
	const yes, no, unknown = admin.MachineUsesMesh, admin.MachineBypassesMesh, admin.MachineUnknown
	containerd := func(bypassed string) *fakeRuntime { return &fakeRuntime{name: "containerd", bypassed: bypassed} }
	for name, row := range map[string]struct {
		config                 string
		runtime                *fakeRuntime
		change                 func(*admin.RegistryList)
		verdict, cause, probed string
	}{
		"a probe overrules the file": {config: twoDirs, runtime: containerd(""), verdict: yes, probed: allProbes},
		"the file explains a probe":  {config: twoDirs, runtime: containerd(probeHost), verdict: no, cause: "two directories", probed: probeHost},
		"a good file proves nothing": {config: oneDir, runtime: containerd(probeHost), verdict: no, cause: "restart containerd", probed: probeHost},
		"another mesh answers":       {config: oneDir, runtime: containerd("mesh.example"), verdict: no, cause: "pulls from mesh.example", probed: allProbes},
		"no socket":                  {config: oneDir, verdict: unknown, cause: "--runtime-socket"},
		"no socket, and a list":      {config: twoDirs, verdict: unknown, cause: "two directories"},
		"no socket, inline mirrors":  {config: inline, verdict: no, cause: "registry.mirrors"},
		"CRI-O":                      {config: oneDir, runtime: &fakeRuntime{name: "cri-o"}, verdict: no, cause: "mirror config crio"},
		"no rights":                  {config: oneDir, change: func(l *admin.RegistryList) { l.Denied = true }, verdict: no, cause: "may pull nothing"},
		"no rights at an upstream": {
			config: oneDir, runtime: containerd(""), change: func(l *admin.RegistryList) { l.Upstreams[1].Denied = true }, verdict: no, cause: "no image of docker.io",
		},
	} {
		t.Run(name, func(t *testing.T) {
			list := newRegistryList()
			if row.change != nil {
				row.change(&list)
			}
			a := newAgent(t, row.config, row.runtime, list)
			if verdict, _ := a.readVerdict(); verdict != unknown {
				t.Errorf("before the first attempt: %s", verdict)
			}
			for range 2 { // the second attempt makes no probe
				expectVerdict(t, a, row.verdict, row.cause)
			}
			if row.runtime != nil {
				if probed := row.runtime.takeProbed(); probed != row.probed {
					t.Errorf("probed %q, want %q", probed, row.probed)
				}
			}
		})
	}
}

func TestProbesFollowChanges(t *testing.T) {
	runtime := &fakeRuntime{name: "containerd"}
	a := newAgent(t, oneDir, runtime, newRegistryList())
	hosts := filepath.Join(a.cfg.Containerd.Root, "certs.d/docker.io/hosts.toml")
	expectVerdict(t, a, admin.MachineUsesMesh, "")
	for name, change := range map[string]func() error{
		"a restart": func() error { return os.Chtimes(a.cfg.RuntimeSocket, time.Time{}, time.Unix(1, 0)) },
		"an edit":   func() error { return os.WriteFile(hosts, []byte("skip_verify = true\n"), 0o600) },
		"age":       func() error { a.lastProbe.expires = time.Now(); return nil },
	} {
		runtime.takeProbed()
		if err := change(); err != nil {
			t.Fatal(err)
		}
		expectVerdict(t, a, admin.MachineUsesMesh, "")
		if runtime.takeProbed() != allProbes {
			t.Errorf("%s did not repeat the probes", name)
		}
	}
	if err := os.Remove(a.cfg.RuntimeSocket); err != nil {
		t.Fatal(err)
	}
	expectVerdict(t, a, admin.MachineUnknown, "no runtime answers")
}

// TestMachineWithoutAccount: its pods may log in through the credential provider.
func TestMachineWithoutAccount(t *testing.T) {
	list := newRegistryList()
	list.Denied = true
	a := newAgent(t, oneDir, &fakeRuntime{name: "containerd"}, list)
	a.cfg.Username = ""
	expectVerdict(t, a, admin.MachineUsesMesh, "")
	if !strings.Contains(fmt.Sprint(a.warnings), "without a login") {
		t.Errorf("the warnings are %q", a.warnings)
	}
}

func TestFatalDiagnosisDoesNotWaitForMesh(t *testing.T) {
	expectVerdict(t, newAgent(t, inline, nil, admin.RegistryList{}), admin.MachineBypassesMesh, "registry.mirrors")
}

func TestFallbacks(t *testing.T) {
	for _, row := range []struct {
		only, upstream, without string
		isCentre, warns         bool
	}{
		{upstream: "a.example", without: "mesh.example"},
		{upstream: "*", isCentre: true},
		{only: "a.example", upstream: "a.example", isCentre: true, without: "a.example"},
		{only: "*", upstream: "a.example", isCentre: true, without: "a.example b.example"},
		{only: "c.example mesh.example", upstream: "*", isCentre: true, without: "c.example mesh.example"},
		{only: "c.example", upstream: "a.example", isCentre: true, warns: true},
	} {
		a := newAgent(t, oneDir, nil, admin.RegistryList{Name: "mesh.example", NameIsCentre: row.isCentre, Upstreams: []admin.Registry{{Host: row.upstream}, {Host: "b.example"}}})
		a.cfg.Only = strings.Fields(row.only)
		err := a.reconcile(t.Context())
		files, _ := filepath.Glob(filepath.Join(a.cfg.Containerd.Root, "certs.d/*/hosts.toml"))
		var without []string
		for _, file := range files {
			if text, _ := os.ReadFile(file); strings.Contains(string(text), "server = ") {
				without = append(without, filepath.Base(filepath.Dir(file)))
			}
		}
		if err != nil || strings.Join(without, " ") != row.without || (len(a.warnings) > 0) != row.warns {
			t.Errorf("%+v: %v; no fallback for %v; warnings %q", row, err, without, a.warnings)
		}
	}
}

func TestPauseImage(t *testing.T) {
	for want, runtime := range map[string]*fakeRuntime{
		"a.example/pause:1":   {config: `{"sandboxImage":"a.example/pause:1"}`},
		"a.example/sandbox:1": {config: "{}", pinned: []string{"a.example/sandbox:1"}},
		"a.example/pause:2":   {pinned: []string{"b.example/dns:1", "a.example/pause:2"}},
		"":                    {pinned: []string{"localhost/kubernetes/pause:latest"}},
	} {
		a := newAgent(t, oneDir, runtime, newRegistryList())
		if err := a.inspectRuntime(t.Context()); err != nil || !slices.Equal(a.listRuntimeImages(), strings.Fields(want)) {
			t.Errorf("%q, %v; want %q", a.listRuntimeImages(), err, want)
		}
	}
	const config = "version = 3\n[plugins.'io.containerd.cri.v1.images'.pinned_images]\nsandbox = 'a.example/pause:1'\n"
	a := newAgent(t, config, &fakeRuntime{pinned: []string{"alias.example/pause:1"}}, newRegistryList())
	if err := a.inspectRuntime(t.Context()); err != nil || !slices.Equal(a.listRuntimeImages(), []string{"a.example/pause:1"}) {
		t.Errorf("with a name in config.toml: %q, %v", a.listRuntimeImages(), err)
	}
}

func FuzzProtoMessage(f *testing.F) {
	f.Add([]byte("\x0a\x02ab\x08\x01\x0a\x7f"))
	f.Fuzz(func(t *testing.T, rest []byte) {
		if got := append(encodeField(1, rest), rest...).text(1); got != string(rest) {
			t.Errorf("%q became %q", rest, got)
		}
	})
}
