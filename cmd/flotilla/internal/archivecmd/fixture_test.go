package archivecmd

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// The requests that a fakeNode gets most often.
const (
	fullRestore       = "POST /restore"
	bestEffortRestore = "POST /restore?best-effort="
	restoreCheck      = "POST /dry-run/restore"
	bucketCheck       = "POST /bucket/check"
)

// fakeNode answers each request from a table, or else with an empty object. A request is named by its method and its
// URL below the API's prefix.
type fakeNode struct {
	url     string
	answers map[string]string
	refused string // the beginning of the requests that get status 400, or 403 for GET

	mu     sync.Mutex
	bodies map[string]string // of the requests other than GET
}

func startNode(t *testing.T, answers map[string]string, refused string) *fakeNode {
	n := &fakeNode{answers: answers, refused: refused, bodies: map[string]string{}}
	server := httptest.NewServer(n)
	t.Cleanup(server.Close)
	n.url = server.URL
	return n
}

func (n *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	request := r.Method + " " + strings.TrimPrefix(r.URL.RequestURI(), "/flotilla/v1")
	body, _ := io.ReadAll(r.Body)
	if r.Method != http.MethodGet {
		n.mu.Lock()
		n.bodies[request] = string(body)
		n.mu.Unlock()
	}

	answer, hasAnswer := n.answers[request]
	switch {
	case n.refused != "" && strings.HasPrefix(request, n.refused):
		status := http.StatusBadRequest
		if r.Method == http.MethodGet {
			status = http.StatusForbidden
		}
		w.WriteHeader(status)
		answer = `{"errors": [{"code": "DENIED", "message": "the node refuses"}]}`
	case hasAnswer:
	case request == bucketCheck:
		answer = string(body)
	default:
		answer = "{}"
	}
	_, _ = io.WriteString(w, answer)
}

// listChanges returns the sorted requests that would have changed a mesh.
func (n *fakeNode) listChanges() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(n.bodies)), func(request string) bool {
		return request == restoreCheck || request == bucketCheck || strings.HasPrefix(request, "POST /backup?")
	})
}

func (n *fakeNode) readBody(request string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.bodies[request]
}

// outcome is what a command has printed and returned.
type outcome struct {
	stdout, stderr string
	err            error
}

// execute runs c against the node.
func (n *fakeNode) execute(t *testing.T, c *cobra.Command, args ...string) outcome {
	secretFile := filepath.Join(t.TempDir(), "mesh.secret")
	must(trust.ReadSecrets(secretFile, true))

	var stdout, stderr strings.Builder
	c.SetOut(&stdout)
	c.SetErr(&stderr)
	c.SilenceErrors = true
	c.SilenceUsage = true
	c.SetArgs(append(args, "--server", n.url, "--secret-file", secretFile))
	err := c.ExecuteContext(t.Context())

	if slices.Contains(args, "--json") && !json.Valid([]byte(stdout.String())) {
		t.Errorf("%q printed %q, want only JSON", args, &stdout)
	}
	return outcome{stdout.String(), stderr.String(), err}
}

// expectation describes the outcome of a command. The zero value is a success that changes nothing.
type expectation struct {
	err          string // a part of the error
	says, omits  string // parts of the output and the error, separated by |; NODE stands for the node's URL
	change, body string // the only change, and a part of its body
}

func (want expectation) check(t *testing.T, got outcome, n *fakeNode) {
	t.Helper()
	if !matchesError(got.err, want.err) {
		t.Errorf("the command returned %v, want %q", got.err, want.err)
	}
	if changes := strings.Join(n.listChanges(), ", "); changes != want.change {
		t.Errorf("the command sent the changes %q, want %q", changes, want.change)
	}
	if body := n.readBody(want.change); !strings.Contains(body, want.body) {
		t.Errorf("the command sent %.200q, want %q in it", body, want.body)
	}

	output := got.stdout + got.stderr
	if got.err != nil {
		output += got.err.Error()
	}
	output = strings.ReplaceAll(output, n.url, "NODE")
	for part := range strings.SplitSeq(want.says, "|") {
		if !strings.Contains(output, part) {
			t.Errorf("the command printed %q, want %q in it", output, part)
		}
	}
	for part := range strings.SplitSeq(want.omits, "|") {
		if part != "" && strings.Contains(output, part) {
			t.Errorf("the command printed %q, want no %q", output, part)
		}
	}
}

// matchesError reports whether err contains part, or is nil if part is empty.
func matchesError(err error, part string) bool {
	if err == nil {
		return part == ""
	}
	return part != "" && strings.Contains(err.Error(), part)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// records is metadata, by its keys in package state.
type records map[string]string

// linking returns the metadata of a repository "app" with these blobs.
func linking(blobs ...string) records {
	r := records{}
	for _, blob := range blobs {
		r["\x20"+rawDigest(blob)+"lapp"] = ""
		r["\x10app\x00l"+rawDigest(blob)] = string(binary.AppendVarint(nil, int64(len(blob)))) + "\x00"
	}
	return r
}

func rawDigest(content string) string {
	sum := sha256.Sum256([]byte(content))
	return "\x01" + string(sum[:])
}

func (r records) withTag(tag, manifest string) records {
	r["\x10app\x00t"+tag] = rawDigest(manifest)
	return r
}

// withImage adds the image app:v1, which has one layer.
func (r records) withImage(layer string) records {
	const body = "{}"
	size := string(binary.AppendVarint(nil, int64(len(body))))
	references := prefixLength("") + rawDigest(layer) // no subject
	r["\x10app\x00m"+rawDigest(body)] = size + prefixLength(oci.TypeImage) + prefixLength(references) + "\x01" + body
	return r.withTag("v1", body)
}

// withLost marks a blob as lost by the mesh.
func (r records) withLost(blob string) records {
	r["\x20"+rawDigest(blob)+"x"] = ""
	return r
}

func (r records) withSetting(key, value string) records {
	r["\x05"+key] = "\x01" + prefixLength(value)
	return r
}

// withSaves adds the snapshots that the mesh has begun in its bucket.
func (r records) withSaves(snapshots ...string) records {
	for _, name := range snapshots {
		r["\x0c\x00bn"+name] = ""
	}
	return r
}

func prefixLength(text string) string {
	return string(binary.AppendUvarint(nil, uint64(len(text)))) + text
}

// encode returns a snapshot stream in the released format.
func (r records) encode() string {
	stream := []byte("flotilla\x01\x04\x00\x00\x00\x00")
	for _, key := range slices.Sorted(maps.Keys(r)) {
		stream = append(stream, prefixLength(key)+prefixLength(r[key])...)
	}
	stream = binary.BigEndian.AppendUint64(append(stream, 0), uint64(len(r)))
	sum := sha256.Sum256(stream)
	return string(append(stream, sum[:]...))
}

func blobFile(blob string) string { return "blobs/sha256/" + digest.FromString(blob).Encoded() }

// archiveOf returns a backup with these blobs.
func archiveOf(metadata string, report admin.BackupReport, blobs ...string) string {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	add := func(name, content string) {
		must(0, w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))}))
		must(io.WriteString(w, content))
	}

	for _, blob := range blobs {
		add(blobFile(blob), blob)
	}
	add(admin.BackupReportEntry, string(must(json.Marshal(report))))
	add(admin.BackupMetadataEntry, metadata)
	must(0, w.Close())
	return out.String()
}

func lacking(blob string) admin.BackupReport {
	return admin.BackupReport{MissingTotal: 1, Missing: []admin.MissingBlob{{Digest: digest.FromString(blob)}}}
}

// The names of snapshots.
const (
	oldest = "20200101T000000Z"
	older  = "20200102T000000Z"
	newest = "20200103T000000Z"
)

// files is the content of a folder, by name.
type files map[string]string

const markerFile = "flotilla-backup.json"

// directoryOf returns the bucket of the mesh "old", with the blob "layer" and these snapshots.
func directoryOf(snapshots map[string]records) files {
	f := files{markerFile: `{"format": 2, "mesh": "old"}`, blobFile("layer"): "layer"}
	for name, metadata := range snapshots {
		f["snapshots/"+name+"/catalogue"] = metadata.encode()
		f["snapshots/"+name+"/info.json"] = "{}"
	}
	return f
}

// write creates the files in a new folder, and returns its path.
func (f files) write(t *testing.T) string {
	folder := t.TempDir()
	for name, content := range f {
		path := filepath.Join(folder, name)
		must(0, os.MkdirAll(filepath.Dir(path), 0o700))
		must(0, os.WriteFile(path, []byte(content), 0o600))
	}
	return folder
}
