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

// homes lists the only packages that may use each library.
var homes = map[string][]string{
	"github.com/hashicorp/memberlist":     {"mesh/gossip"},
	"github.com/hashicorp/raft":           {"metadata", "metadata/internal/raftnet", "metadata/internal/raftstore", "metadata/internal/reclaim", "metadata/internal/repair"},
	"github.com/hashicorp/raft-wal":       {"metadata", "metadata/internal/raftstore"},
	"go.etcd.io/bbolt":                    {"metadata/internal/raftstore", "deploy/test/trivydb"},
	"github.com/cockroachdb/pebble":       {"metadata/state", "node/internal/catalogtest"},
	"google.golang.org/protobuf":          {"metadata", "metadata/state", "metadata/wire", "cmd/flotilla/internal/mirroragent"},
	"github.com/minio/minio-go":           {"cmd/flotilla/internal/archive"},
	"github.com/dustin/go-humanize":       {"api/admin"},
	"golang.org/x/text":                   {"internal/textfile"},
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
	"github.com/Masterminds/semver":       {"node/mirror/internal/syncs", "node/internal/window"},
	"github.com/sigstore":                 {"node/internal/signing"},
	"github.com/digitorus/timestamp":      {"deploy/test/sigstoretest"},
	"github.com/secure-systems-lab":       {"node/internal/signing"},
	"github.com/spf13/cobra":              {"cmd/flotilla/internal/accesscmd", "cmd/flotilla/internal/commands", "cmd/flotilla/internal/fleetcmd", "cmd/flotilla/internal/frame", "cmd/flotilla/internal/imagecmd", "cmd/flotilla/internal/nodecmd", "cmd/flotilla/internal/upstreamcmd", "cmd/flotilla/internal/cli", "cmd/flotilla/internal/clitest", "cmd/flotilla/internal/archivecmd", "cmd/flotilla/internal/chartcmd", "cmd/flotilla/internal/mirrorcmd", "cmd/flotilla/internal/servecmd", "cmd/flotilla/internal/setupcmd", "cmd/flotilla/internal/doctor", "cmd/flotilla/internal/scan"},
	"github.com/anishathalye/porcupine":   {"cmd/faults/check"},
	"github.com/moby/buildkit":            {"internal/stablegzip", "deploy/test/flushedgzip", "mesh/recode"},
}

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

// The client must stay cheap for other programs to import.
func TestClientImportsNoServerCode(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", module+"/api/client").Output()
	if err != nil || !strings.Contains(string(out), module+"/api/admin\n") {
		t.Fatalf("go list gives %q, %v; want the client's dependencies", out, err)
	}

	for _, heavy := range []string{"hashicorp/", "pebble", "prometheus", "flotilla/metadata", "flotilla/mesh", "flotilla/node"} {
		if strings.Contains(string(out), heavy) {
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
