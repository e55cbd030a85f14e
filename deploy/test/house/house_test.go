package house

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/flotilla-registry/flotilla"

// mayImport lists the packages of this module that each package may import beside the bottom layer, and homes the only
// packages that may use each library.
var (
	mayImport = map[string][]string{
		"api":               {"api/admin", "api/auth", "api/inspect", "api/internal/admission", "api/internal/audit", "api/internal/document", "api/internal/jsonfields", "api/internal/outcome", "api/internal/transfer", "api/openapi", "api/settings", "api/sitelist", "api/web", "metadata", "api/scanresult"},
		"api/admin":         {"api/sitelist"},
		"api/auth":          {"api/admin", "api/idp", "internal/lru", "api/settings", "api/sitelist"},
		"api/client":        {"api/admin", "api/internal/transfer"},
		"api/bundle":        {"api/sitelist"},
		"api/inspect":       {"api/admin", "internal/lru"},
		"internal/lru":      {},
		"internal/oci":      {},
		"api/openapi":       {"api/admin", "api/sitelist"},
		"internal/outbound": {},
		"internal/peer":     {},
		"internal/progress": {},
		"api/settings":      {},
		"api/sitelist":      {},
		"internal/textfile": {},
		"api/web":           {"api/admin", "api/inspect", "api/sitelist"},

		"api/internal/admission":  {},
		"api/internal/jsonfields": {},
		"api/internal/outcome":    {},
		"api/internal/transfer":   {},
		"api/internal/document":   {"api/admin", "api/auth", "api/settings", "metadata"},
		"api/internal/audit":      {"api/admin", "api/settings", "metadata"},

		"internal/stablegzip": {},
		"api/idp":             {},
		"api/scanresult":      {"internal/stablegzip"},
		"api/idp/idptest":     {"deploy/test/simnet"},

		"cmd/flotilla": {"cmd/flotilla/internal/commands"},
		"cmd/flotilla/internal/commands": {
			"api/admin", "api/client", "cmd/flotilla/bench", "cmd/flotilla/internal/accesscmd",
			"cmd/flotilla/internal/archivecmd", "cmd/flotilla/internal/buildinfo", "cmd/flotilla/internal/chartcmd", "cmd/flotilla/internal/cli",
			"cmd/flotilla/internal/doctor", "cmd/flotilla/internal/fleetcmd", "cmd/flotilla/internal/frame", "cmd/flotilla/internal/imagecmd",
			"cmd/flotilla/internal/mirrorcmd", "cmd/flotilla/internal/nodecmd", "cmd/flotilla/internal/scan", "cmd/flotilla/internal/servecmd",
			"cmd/flotilla/internal/setupcmd", "cmd/flotilla/internal/upstreamcmd",
		},
		"cmd/flotilla/internal/accesscmd":   {"api", "api/admin", "api/auth", "api/client", "api/openapi", "api/settings", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/frame"},
		"cmd/flotilla/internal/buildinfo":   {},
		"cmd/flotilla/internal/e2e":         {},
		"cmd/flotilla/internal/fleetcmd":    {"api/admin", "api/client", "api/settings", "api/sitelist", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/frame", "cmd/flotilla/internal/setup", "node"},
		"cmd/flotilla/internal/frame":       {"api/admin", "api/auth", "api/client", "api/settings", "api/sitelist", "cmd/flotilla/internal/cli"},
		"cmd/flotilla/internal/imagecmd":    {"api/admin", "api/client", "api/inspect", "api/settings", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/frame", "node"},
		"cmd/flotilla/internal/nodecmd":     {"cmd/flotilla/internal/archive", "api/admin", "api/client", "api/settings", "cmd/flotilla/internal/buildinfo", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/frame", "cmd/flotilla/internal/samples", "cmd/flotilla/progress", "node"},
		"cmd/flotilla/internal/upstreamcmd": {"api/admin", "api/client", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/frame"},

		"cmd/flotilla/bench":                  {"cmd/flotilla/progress"},
		"cmd/flotilla/internal/archive":       {"api/admin", "api/client", "metadata/state", "node", "internal/filelock"},
		"cmd/flotilla/internal/archivecmd":    {"api/admin", "api/bundle", "api/client", "api/sitelist", "cmd/flotilla/internal/archive", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/frame", "cmd/flotilla/internal/imagearchive", "cmd/flotilla/progress", "node"},
		"cmd/flotilla/internal/imagearchive":  {"api/bundle"},
		"cmd/flotilla/internal/mirroragent":   {"api/admin", "api/client", "cmd/flotilla/internal/kubeapi", "cmd/flotilla/internal/runtimeconfig"},
		"cmd/flotilla/internal/mirrorcmd":     {"api/admin", "api/client", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/kubeapi", "cmd/flotilla/internal/mirroragent", "cmd/flotilla/internal/runtimeconfig"},
		"cmd/flotilla/internal/kubeapi":       {},
		"cmd/flotilla/internal/runtimeconfig": {},
		"cmd/flotilla/internal/cgroup":        {},
		"cmd/flotilla/internal/cli":           {"cmd/flotilla/internal/systemd", "api/admin", "api/client", "cmd/flotilla/progress", "node", "api/settings"},
		"cmd/flotilla/internal/clitest":       {},
		"cmd/flotilla/internal/chartcmd":      {"api/admin", "api/client", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/kubeapi"},
		"cmd/flotilla/internal/doctor":        {"node", "api/admin", "api/client", "api/sitelist", "cmd/flotilla/internal/cli", "mesh/upstream"},
		"cmd/flotilla/internal/scan":          {"api/admin", "api/client", "api/scanresult", "cmd/flotilla/internal/cli", "cmd/flotilla/progress", "internal/filelock"},
		"cmd/flotilla/internal/samples":       {"internal/stablegzip"},
		"cmd/flotilla/internal/setup":         {"api/admin", "api/auth", "api/settings", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/systemd", "node", "node/trust"},
		"cmd/flotilla/internal/setupcmd":      {"cmd/flotilla/internal/cli", "cmd/flotilla/internal/setup"},
		"cmd/flotilla/internal/systemd":       {},
		"cmd/flotilla/internal/servecmd":      {"cmd/flotilla/internal/archive", "cmd/flotilla/internal/cgroup", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/logqueue", "cmd/flotilla/internal/systemd", "node"},
		"cmd/flotilla/internal/logqueue":      {},
		"cmd/flotilla/progress":               {},

		"cmd/faults":       {"api/admin", "cmd/faults/check", "cmd/faults/rig", "mesh/upstream/registrytest", "node"},
		"cmd/faults/check": {},
		"cmd/faults/leap":  {"cmd/faults/rig"},
		"cmd/faults/rig":   {},

		"deploy/test/house":       {},
		"deploy/test/meshbench":   {},
		"deploy/test/upstreams":   {"mesh/upstream/registrytest"},
		"deploy/test/packer":      {"internal/stablegzip", "mesh/recode"},
		"deploy/test/promises":    {},
		"deploy/test/reference":   {},
		"deploy/test/fakes3":      {},
		"deploy/test/flushedgzip": {},
		"deploy/test/simnet":      {},
		"deploy/test/disktrace":   {},
		"deploy/test/delayline":   {},
		"deploy/test/cutproxy":    {},
		"deploy/test/crowd":       {},
		"deploy/test/puller":      {},
		"deploy/test/s3proxy":     {"deploy/test/fakes3"},
		"deploy/test/trivydb":     {},
		"deploy/test/balancer":    {},
		"deploy/test/edgescale":   {"api/sitelist"},
		"deploy/test/scale":       {"api/admin", "api/client", "node/trust"},

		"mesh":                       {"mesh/gossip", "mesh/ring", "mesh/internal/cores", "mesh/internal/peers", "mesh/internal/link", "mesh/internal/deltas", "mesh/internal/reconcile", "mesh/internal/linkqueue", "mesh/internal/download"},
		"mesh/arith":                 {},
		"mesh/internal/peers":        {"mesh/ring"},
		"mesh/internal/peerstest":    {"mesh/ring", "mesh/internal/peers"},
		"mesh/internal/link":         {"mesh/ring", "mesh/internal/peers", "mesh/internal/linkqueue"},
		"mesh/internal/cores":        {},
		"mesh/internal/deltas":       {"internal/stablegzip", "mesh/internal/cores", "mesh/ring", "mesh/delta", "mesh/recode", "mesh/internal/peers", "mesh/internal/link"},
		"mesh/internal/reconcile":    {"mesh/ring", "mesh/internal/peers", "mesh/internal/link", "mesh/internal/deltas"},
		"mesh/internal/download":     {"mesh/line", "mesh/ring", "mesh/internal/peers", "mesh/internal/link", "mesh/internal/deltas", "mesh/internal/reconcile", "mesh/internal/linkqueue", "mesh/internal/schedule", "mesh/internal/plan"},
		"mesh/internal/plan":         {},
		"mesh/internal/linkqueue":    {},
		"mesh/internal/schedule":     {},
		"mesh/delta":                 {"mesh/arith"},
		"mesh/gossip":                {"mesh/ring"},
		"mesh/line":                  {},
		"mesh/recode":                {"mesh/arith"},
		"mesh/ring":                  {},
		"mesh/upstream":              {},
		"mesh/upstream/registrytest": {},

		"metadata":                    {"metadata/state", "metadata/wire", "metadata/internal/raftnet", "metadata/internal/raftstore", "metadata/internal/compare", "metadata/internal/reclaim", "metadata/internal/repair"},
		"metadata/state":              {"metadata/wire"},
		"metadata/internal/compare":   {"metadata/state"},
		"metadata/internal/raftnet":   {},
		"metadata/internal/raftstore": {"metadata/state"},
		"metadata/internal/reclaim":   {"metadata/internal/raftstore", "metadata/internal/repair", "metadata/state"},
		"metadata/internal/repair":    {"metadata/internal/raftnet", "metadata/internal/raftstore", "metadata/state"},
		"metadata/wire":               {},

		"node": {
			"node/internal/cached",
			"api", "api/admin", "api/auth", "api/web", "mesh", "mesh/upstream", "metadata",
			"node/internal/block", "node/internal/broken", "node/internal/recall", "node/internal/offer", "node/internal/release", "node/internal/bundle", "node/internal/census",
			"node/disk", "internal/filelock", "node/internal/backup", "node/internal/bucket", "node/internal/prefetch", "node/internal/survival", "node/mirror", "node/trust",
			"node/internal/address", "node/internal/fitness", "node/internal/reach", "node/internal/tolerance", "node/internal/edge", "node/internal/fleet", "node/internal/cost", "node/internal/forecast",
			"node/internal/rejoin", "node/internal/split", "node/internal/stray", "node/internal/failover", "node/internal/diagnostics",
			"node/internal/findings", "node/internal/quota", "node/internal/sealed", "node/internal/signing", "node/internal/space",
			"node/internal/deletion", "node/internal/pulls", "node/internal/retention", "node/internal/running",
			"node/internal/webhook",
			"api/inspect", "api/settings", "api/sitelist", "node/internal/autoapply",
			"node/internal/datadir", "node/internal/health", "node/internal/port", "node/internal/upstreams",
		},
		"internal/backoff":           {},
		"internal/tasks":             {},
		"node/disk":                  {},
		"internal/durable":           {},
		"internal/filelock":          {},
		"node/internal/backup":       {"api/admin", "metadata", "node/internal/census"},
		"node/internal/bucket":       {"api/admin", "api/settings", "mesh/ring", "metadata", "node/disk", "node/internal/cached", "node/internal/health"},
		"node/internal/health":       {"api/admin", "api/web", "mesh", "node/internal/tolerance"},
		"node/internal/block":        {"node/internal/health", "api/admin", "api/settings", "api/sitelist", "metadata"},
		"node/internal/broken":       {"node/internal/recall", "api", "api/admin", "api/settings", "metadata", "node/internal/census", "node/mirror"},
		"node/internal/recall":       {"api/admin", "metadata"},
		"node/internal/bundle":       {"api/admin", "api/bundle", "api/settings", "api/sitelist", "mesh", "metadata", "node/internal/edge", "node/internal/upstreams", "node/internal/sealed"},
		"node/internal/cached":       {},
		"node/internal/census":       {"node/internal/cached", "api/admin", "mesh/ring", "metadata"},
		"node/internal/catalogtest":  {"deploy/test/simnet", "metadata", "metadata/state"},
		"node/internal/progresstest": {},
		"node/internal/prefetch":     {"node/internal/block", "node/internal/cached", "api", "api/admin", "api/settings", "api/sitelist", "mesh", "mesh/ring", "metadata", "node/mirror", "node/internal/deletion"},
		"node/internal/tlsbatch":     {},
		"node/internal/port":         {"node/internal/tlsbatch"},
		"node/internal/forecast":     {"api/admin", "api/bundle", "api/sitelist", "mesh", "metadata", "node/internal/cost", "node/internal/fleet"},
		"node/internal/cost":         {"api/settings", "api/sitelist"},
		"node/internal/edge":         {"node/internal/cost", "node/internal/running", "internal/stablegzip", "api/admin", "api/settings", "api/sitelist", "metadata", "node/mirror", "node/internal/deletion", "node/internal/sealed"},
		"node/internal/fleet":        {"node/internal/offer", "node/internal/block", "api/admin", "api/auth", "api/settings", "api/sitelist", "metadata"},
		"node/internal/offer":        {"node/internal/recall", "node/internal/block", "api/admin", "api/inspect", "api/settings", "api/sitelist", "metadata", "node/internal/deletion"},
		"node/internal/release":      {"node/internal/recall", "node/internal/offer", "node/internal/fleet", "node/internal/health", "api", "api/admin", "api/sitelist", "metadata"},
		"node/internal/webhook":      {"node/internal/cached", "api/admin", "api/settings", "mesh/upstream", "metadata", "node/internal/upstreams", "node/internal/sealed"},
		"node/internal/survival":     {"api/admin"},
		"node/internal/sealed":       {"api/admin", "api/settings", "metadata"},
		"node/internal/quota":        {"api/admin", "internal/lru", "api/settings", "metadata", "node/internal/upstreams"},
		"node/internal/signing":      {"api/admin", "internal/lru", "api/settings", "metadata", "node/internal/upstreams"},
		"node/internal/space":        {"api/admin", "metadata"},
		"node/internal/deletion":     {"node/internal/recall", "node/internal/block", "api/admin", "api/settings", "metadata"},
		"node/internal/datadir":      {"api/admin", "api/auth", "mesh", "metadata", "internal/filelock", "node/internal/failover", "node/trust"},
		"node/internal/diagnostics":  {"api/admin"},
		"node/internal/retention":    {"node/internal/block", "api/admin", "internal/lru", "api/settings", "metadata", "node/internal/deletion", "node/internal/health", "node/internal/upstreams"},
		"node/internal/pulls":        {"metadata"},
		"node/internal/running":      {"node/internal/cached", "api/admin", "api/settings", "api/sitelist", "metadata", "node/internal/deletion", "node/mirror"},
		"node/internal/findings":     {"api", "api/admin", "api/auth", "api/inspect", "internal/lru", "api/scanresult", "api/settings", "metadata", "node/internal/cached", "node/internal/deletion", "node/internal/fleet", "node/internal/running", "node/internal/upstreams"},
		"node/internal/stray":        {"mesh/gossip", "metadata", "node/internal/address", "node/trust"},
		"node/internal/rejoin":       {"mesh/gossip", "metadata"},
		"node/internal/failover":     {"api/admin", "mesh/gossip", "metadata"},
		"node/internal/split":        {"mesh/gossip", "metadata", "node/internal/address", "node/internal/datadir", "node/internal/failover"},
		"node/internal/address":      {"mesh/gossip"},
		"node/internal/fitness":      {},
		"node/internal/reach":        {"api/admin"},
		"node/internal/tolerance":    {"api/admin", "mesh/ring"},
		"node/internal/upstreams":    {"api/admin", "api/settings", "api/sitelist", "metadata", "node/internal/sealed"},
		"node/internal/autoapply":    {"api/settings", "node/internal/sealed"},
		"internal/lock":              {},
		"internal/network":           {},
		"internal/loglimit":          {},
		"node/mirror": {
			"api", "api/admin", "api/settings", "mesh", "mesh/ring", "mesh/upstream", "metadata",
			"node/internal/upstreams", "api/sitelist", "node/internal/deletion", "node/internal/pulls",
			"node/mirror/internal/provenance", "node/mirror/internal/syncs", "node/mirror/internal/work",
		},
		"node/mirror/internal/provenance": {
			"mesh/ring", "metadata", "node/internal/upstreams", "node/mirror/internal/work",
		},
		"node/mirror/internal/syncs": {
			"api/admin", "api/settings", "api/sitelist", "mesh/ring", "node/internal/upstreams", "node/mirror/internal/work",
		},
		"node/mirror/internal/work": {},

		"node/trust": {"metadata", "node/internal/tlsbatch"},

		"deploy/test/sigstoretest": {},
		"deploy/test/authorities":  {"deploy/test/sigstoretest"},
	}
	homes = map[string][]string{
		"github.com/hashicorp/memberlist":     {"mesh/gossip"},
		"github.com/hashicorp/raft":           {"metadata", "metadata/internal/raftnet", "metadata/internal/raftstore", "metadata/internal/reclaim", "metadata/internal/repair"},
		"github.com/hashicorp/raft-wal":       {"metadata", "metadata/internal/raftstore"},
		"go.etcd.io/bbolt":                    {"metadata/internal/raftstore", "deploy/test/trivydb"},
		"github.com/cockroachdb/pebble":       {"metadata/state", "node/internal/catalogtest"},
		"google.golang.org/protobuf":          {"metadata", "metadata/state", "metadata/wire", "cmd/flotilla/internal/mirroragent"},
		"github.com/minio/minio-go":           {"cmd/flotilla/internal/archive"},
		"github.com/gorilla/mux":              {"api"},
		"github.com/klauspost/compress":       {"mesh/delta", "mesh/recode"},
		"github.com/golang-jwt/jwt":           {"api/auth"},
		"github.com/coreos/go-oidc":           {"api/idp"},
		"github.com/go-jose/go-jose":          {"api/idp", "api/idp/idptest"},
		"golang.org/x/oauth2":                 {"api/idp", "api/idp/idptest"},
		"go.yaml.in/yaml":                     {"cmd/flotilla/internal/cli", "api/settings", "cmd/flotilla/internal/accesscmd", "cmd/flotilla/internal/frame", "cmd/flotilla/internal/runtimeconfig", "cmd/flotilla/internal/servecmd"},
		"github.com/pelletier/go-toml":        {"cmd/flotilla/internal/runtimeconfig"},
		"golang.org/x/crypto":                 {"api/auth"},
		"github.com/prometheus/client_golang": {"node"},
		"github.com/Masterminds/semver":       {"node/mirror/internal/syncs"},
		"github.com/sigstore":                 {"node/internal/signing"},
		"github.com/digitorus/timestamp":      {"deploy/test/sigstoretest"},
		"github.com/secure-systems-lab":       {"node/internal/signing"},
		"github.com/spf13/cobra":              {"cmd/flotilla/internal/accesscmd", "cmd/flotilla/internal/commands", "cmd/flotilla/internal/fleetcmd", "cmd/flotilla/internal/frame", "cmd/flotilla/internal/imagecmd", "cmd/flotilla/internal/nodecmd", "cmd/flotilla/internal/upstreamcmd", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/clitest", "cmd/flotilla/internal/archivecmd", "cmd/flotilla/internal/chartcmd", "cmd/flotilla/internal/mirrorcmd", "cmd/flotilla/internal/servecmd", "cmd/flotilla/internal/setupcmd", "cmd/flotilla/internal/doctor", "cmd/flotilla/internal/scan"},
		"github.com/anishathalye/porcupine":   {"cmd/faults/check"},
		"github.com/moby/buildkit":            {"internal/stablegzip", "deploy/test/flushedgzip", "mesh/recode"},
	}
)

type listed struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	Imports    []string
}

// packages lists this module's packages as the go command sees them.
func packages(t *testing.T) []listed {
	t.Helper()
	cmd := exec.Command("go", "list", "-json=ImportPath,Dir,GoFiles,Imports", module+"/...")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v: %s", err, stderr.String())
	}
	var all []listed
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var p listed
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
}

// bottomLayer has the packages that any other may import. They import only each other.
var bottomLayer = []string{
	"internal/oci", "internal/outbound", "internal/peer", "internal/progress", "internal/textfile",
	"internal/backoff", "internal/durable", "internal/lock", "internal/loglimit", "internal/network", "internal/tasks",
}

func TestBottomLayerImportsOnlyItself(t *testing.T) {
	for _, name := range bottomLayer {
		if above := mayImport[name]; len(above) > 0 {
			t.Errorf("%s is in the bottom layer, but may import %v", name, above)
		}
	}
}

func TestImportsPointOneWay(t *testing.T) {
	seen := map[string]bool{}
	for _, p := range packages(t) {
		name := strings.TrimPrefix(p.ImportPath, module+"/")
		allowed, ok := mayImport[name]
		if !ok {
			t.Errorf("package %s has no row in the import table", name)
			continue
		}
		seen[name] = true
		for _, imp := range p.Imports {
			if local, ok := strings.CutPrefix(imp, module+"/"); ok && !slices.Contains(allowed, local) && !slices.Contains(bottomLayer, local) {
				t.Errorf("%s imports %s: the table forbids it", name, local)
			}
			for lib, home := range homes {
				if (imp == lib || strings.HasPrefix(imp, lib+"/")) && !slices.Contains(home, name) {
					t.Errorf("%s imports %s, whose home is %s", name, imp, strings.Join(home, ", "))
				}
			}
		}
	}
	for name := range mayImport {
		if !seen[name] {
			t.Errorf("the import table has a row for %s, which is no package", name)
		}
	}
}

// The client must stay cheap for other programs to import.
func TestClientImportsNoServerCode(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", module+"/api/client").Output()
	if err != nil || !strings.Contains(string(out), module+"/api/admin\n") {
		t.Fatalf("go list gives %q, %v; want the client's dependencies", out, err)
	}

	// These two are small utilities. What they import is still in the list.
	deps := strings.NewReplacer("flotilla/internal/lock\n", "\n", "flotilla/internal/backoff\n", "\n").Replace(string(out))
	for _, heavy := range []string{"hashicorp/", "pebble", "prometheus", "flotilla/metadata", "flotilla/mesh", "flotilla/node"} {
		if strings.Contains(deps, heavy) {
			t.Errorf("the client depends on %s", heavy)
		}
	}
}

// directNetworkUse finds the ways around a node's network.
var directNetworkUse = regexp.MustCompile(
	`\b(net\.(Listen(Packet|TCP|UDP)?\(|ListenConfig|Dial|Lookup|DefaultResolver|InterfaceAddrs)|tls\.(Dial|Listen)|http\.(Default[CT]|Transport\{))`)

// TestOneNetwork: a connection that bypasses package network has no common timeout, and tests cannot cut it.
func TestOneNetwork(t *testing.T) {
	exempt := regexp.MustCompile(`^(cmd/|deploy/|api/client$|internal/outbound$|internal/network$)|test$`)
	for _, p := range packages(t) {
		if exempt.MatchString(strings.TrimPrefix(p.ImportPath, module+"/")) {
			continue
		}
		for _, name := range p.GoFiles {
			source, err := os.ReadFile(filepath.Join(p.Dir, name))
			if err != nil {
				t.Fatal(err)
			}
			if use := directNetworkUse.Find(source); use != nil {
				t.Errorf("%s/%s uses %s in place of the node's network", p.ImportPath, name, use)
			}
		}
	}
}

// TestPinnedCore holds the versions that are known to build together and to
// have the fixes that data safety rests on.
func TestPinnedCore(t *testing.T) {
	b, err := os.ReadFile(filepath.Join("..", "..", "..", "go.mod"))
	if err != nil {
		t.Fatal(err)
	}
	for _, pin := range []string{
		"github.com/hashicorp/raft v1.8.0",
		"github.com/hashicorp/memberlist v0.7.0",
		"github.com/hashicorp/raft-wal v0.4.1",
		"github.com/cockroachdb/pebble/v2 v2.1.7",
		"go.etcd.io/bbolt v1.5.1", // the repair of the log reads its file format
		"github.com/opencontainers/go-digest v1.0.0",
		"github.com/gorilla/mux v1.8.1",
		"github.com/moby/buildkit v0.35.2", // deltas need the exact output of its deflate encoder
	} {
		if !regexp.MustCompile(`(?m)^\s*` + regexp.QuoteMeta(pin) + `\b`).Match(b) {
			t.Errorf("go.mod does not pin %s", pin)
		}
	}
}

var initFunc = regexp.MustCompile(`(?m)^func init\(\)`)

// named finds the files that a page names, by their paths in the package.
var named = regexp.MustCompile(`[a-z0-9_/]+\.go\b`)

// TestHouse checks what a reader relies on everywhere: a page that introduces
// each package and names no file that is gone, no code that runs before main, and no file that takes more
// than a sitting.
func TestHouse(t *testing.T) {
	const longest = 600
	for _, p := range packages(t) {
		introduced := len(p.GoFiles) == 1
		for _, name := range p.GoFiles {
			introduced = introduced || name == "doc.go" || name == "main.go"
			if strings.HasSuffix(name, ".pb.go") {
				introduced = true
				continue
			}
			b, err := os.ReadFile(filepath.Join(p.Dir, name))
			if err != nil {
				t.Fatal(err)
			}
			where := path.Join(strings.TrimPrefix(p.ImportPath, module+"/"), name)
			if name == "doc.go" {
				for _, file := range named.FindAllString(string(b), -1) {
					if _, err := os.Stat(filepath.Join(p.Dir, file)); err != nil {
						t.Errorf("%s names %s: %v", where, file, err)
					}
				}
			}
			if initFunc.Match(b) {
				t.Errorf("%s has an init function", where)
			}
			if n := bytes.Count(b, []byte("\n")); n > longest {
				t.Errorf("%s has %d lines, more than %d", where, n, longest)
			}
		}
		if !introduced {
			t.Errorf("package %s has no doc.go", p.ImportPath)
		}
	}
}

// A row of a table of files begins with a file, and may name more, or patterns of them.
var (
	tableRow  = regexp.MustCompile(`(?m)^//\t[a-z0-9_*]+\.go\b.*`)
	tableFile = regexp.MustCompile(`[a-z0-9_*]+\.go\b`)
)

// TestFileTables: the table in a doc.go names exactly the files of its package, for all
// systems. A small package needs none.
func TestFileTables(t *testing.T) {
	const small = 15
	for _, p := range packages(t) {
		doc, err := os.ReadFile(filepath.Join(p.Dir, "doc.go"))
		if errors.Is(err, os.ErrNotExist) { // TestHouse decides whether it needs one
			continue
		} else if err != nil {
			t.Fatal(err)
		}
		table := strings.Join(tableRow.FindAllString(string(doc), -1), "\n")
		if table == "" && len(p.GoFiles) <= small {
			continue
		}
		inTable := []string{"doc.go"}
		for _, pattern := range tableFile.FindAllString(table, -1) {
			files, _ := fs.Glob(os.DirFS(p.Dir), pattern)
			if len(files) == 0 {
				t.Errorf("%s: the table in doc.go names %s, which does not exist", p.ImportPath, pattern)
			}
			inTable = append(inTable, files...)
		}
		files, _ := fs.Glob(os.DirFS(p.Dir), "*.go")
		for _, file := range files {
			if !strings.HasSuffix(file, "_test.go") && !slices.Contains(inTable, file) {
				t.Errorf("%s: the table in doc.go lacks %s", p.ImportPath, file)
			}
		}
	}
}
