package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// asOperator starts a node for commands that use the mesh's secret.
func asOperator(t *testing.T) registry {
	r := newRegistry(t)
	r.environ = append(r.environ, "FLOTILLA_SECRET_FILE="+r.secret)
	return r
}

// request sends a request below /v2/, and returns the body of a response with the status want.
func (r registry) request(method, path, mediaType, body string, want int) string {
	r.t.Helper()
	req, err := http.NewRequest(method, "http://"+r.addr+"/v2/"+path, strings.NewReader(body))
	if err != nil {
		r.t.Fatal(err)
	}
	req.Header.Set("Content-Type", mediaType)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	got, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != want {
		r.t.Fatalf("%s %s: %s, want %d: %.200s %v", method, path, resp.Status, want, got, err)
	}
	return string(got)
}

func describeContent(mediaType, content string) string {
	return fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d}`, mediaType, digest.FromString(content), len(content))
}

// pushImage pushes an image whose only blob is config, and returns its manifest. Without a tag it
// pushes by digest.
func (r registry) pushImage(repo, tag, config, moreFields string) string {
	r.t.Helper()
	r.request(http.MethodPost, repo+"/blobs/uploads/?digest="+digest.FromString(config).String(), "", config, http.StatusCreated)
	manifest := fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[]%s}`, describeContent("application/vnd.example", config), moreFields)
	if tag == "" {
		tag = digest.FromString(manifest).String()
	}
	r.request(http.MethodPut, repo+"/manifests/"+tag, oci.TypeImage, manifest, http.StatusCreated)
	return manifest
}

// wantImage checks the manifest of ref, and that the blob config can be pulled.
func (r registry) wantImage(repo, ref, manifest, config string) {
	r.t.Helper()
	if got := r.request(http.MethodGet, repo+"/manifests/"+ref, "", "", http.StatusOK); got != manifest {
		r.t.Errorf("%s:%s is %.200s, want %.200s", repo, ref, got, manifest)
	}
	r.request(http.MethodGet, repo+"/blobs/"+digest.FromString(config).String(), "", "", http.StatusOK)
}

// blobFile returns the node's file for a blob.
func (r registry) blobFile(content string) string {
	r.t.Helper()
	files, _ := filepath.Glob(filepath.Join(filepath.Dir(r.secret), "blobs", "sha256", "*", digest.FromString(content).Encoded()))
	if len(files) != 1 {
		r.t.Fatalf("files of the blob: %v", files)
	}
	return files[0]
}

func TestBackupThroughPipes(t *testing.T) {
	t.Parallel()
	from, to := asOperator(t), asOperator(t)
	good := from.pushImage("app", "good", "good", "")
	from.pushImage("app", "damaged", "damaged", "")
	whole, messages := from.streams("backup -")
	if !strings.Contains(messages, "2 blobs") || len(whole)%512 != 0 {
		t.Errorf("%d bytes on standard output, and %q", len(whole), messages)
	}
	to.fails("add --yes", whole, "restore", "-")
	for _, n := range []int{0, 1024, len(whole) - 1024 - 512} {
		to.fails("", whole[:n], "restore", "-", "--yes")
		to.fails("not a complete backup", whole[:n], "restore", "-", "--repo", "app", "--yes")
		to.request(http.MethodGet, "app/tags/list", "", "", http.StatusNotFound)
	}

	if err := os.WriteFile(from.blobFile("damaged"), []byte("DAMAGED"), 0o600); err != nil {
		t.Fatal(err)
	}
	from.no("backup --with-blobs b.tar", "missing: app@"+digest.FromString("damaged").String())
	partial, err := os.ReadFile(filepath.Join(from.dir, "b.tar.incomplete"))
	if files, _ := filepath.Glob(filepath.Join(from.dir, "b.tar*")); err != nil || len(files) != 1 {
		t.Fatalf("files %v: %v", files, err)
	}
	to.no("restore --yes "+filepath.Join(from.dir, "b.tar.incomplete"), "--allow-incomplete")
	to.fails("--allow-incomplete", string(partial), "restore", "-", "--yes")
	to.says([]string{"restored the metadata and 1 blob", "skipped 1 blob"}, string(partial), "restore", "-", "--yes", "--allow-incomplete")
	to.wantImage("app", "good", good, "good")

	// An older backup supplies the missing blob.
	to.says([]string{"unchanged: 2 tags"}, whole, "restore", "-", "--repo", "app", "--yes")
	to.request(http.MethodGet, "app/blobs/"+digest.FromString("damaged").String(), "", "", http.StatusOK)
}

func TestIncrementalBackup(t *testing.T) {
	t.Parallel()
	from, to := asOperator(t), asOperator(t)
	dir := filepath.Join(t.TempDir(), "backups")
	old := from.pushImage("app", "latest", "old", "")
	from.no("backup --incremental "+filepath.Join(dir, "registry"), "mount or create "+dir+" first")
	first := strings.Fields(from.ok("backup --incremental "+dir, "received 1 blob "))[1]
	newer := from.pushImage("app", "latest", "newer", "")
	from.ok("backup --incremental --keep 2 "+dir, "and 2 blobs", "received 1 blob (5 B)")
	to.no("backup --incremental "+dir, "choose another directory")
	to.no("restore "+dir, "for --snapshot: "+first)
	to.no("restore "+dir, "checks only that the blobs exist")
	from.no("restore "+dir, "name a new one with --server")
	from.no("restore "+dir, "once you have removed the cause of the refusal")
	to.ok("restore --yes "+dir, "restored the metadata and 2 blobs")
	to.wantImage("app", "latest", newer, "newer")
	to.ok("restore --yes --repo app --overwrite-tags --snapshot "+first+" "+dir, "moved")
	to.wantImage("app", "latest", old, "old")

	stored := filepath.Join(dir, "blobs", "sha256", digest.FromString("newer").Encoded())
	if err := os.WriteFile(stored, []byte("NEWER"), 0o600); err != nil {
		t.Fatal(err)
	}
	from.request(http.MethodDelete, "app/blobs/"+digest.FromString("old").String(), "", "", http.StatusAccepted)
	from.ok("gc --deleted --yes")
	from.ok("backup --incremental --verify --keep 1 "+dir, "was damaged", "received 1 blob (5 B)", "deleted 2 snapshots and 1 blob (3 B)")
	if got, err := os.ReadFile(stored); err != nil || !bytes.Equal(got, []byte("newer")) {
		t.Errorf("the stored blob is %q, %v", got, err)
	}

	names := filepath.Join(t.TempDir(), "names")
	from.ok("backup --incremental --with-blobs=false "+names, "no blobs")
	to.no("restore "+names, "add --yes") // and not: is incomplete
	asOperator(t).no("restore --yes "+names, "has no blobs, and this mesh lacks them")

	from.streams("upstream add public.example --url https://127.0.0.1:1") // never contacted
	from.ok("backup --incremental "+dir, "received 0 blobs", "only cached from an upstream")
}

func TestRestoreRepository(t *testing.T) {
	t.Parallel()
	from, to := asOperator(t), asOperator(t)
	child := from.pushImage("app", "", "child", "")
	index := fmt.Sprintf(`{"schemaVersion":2,"manifests":[%s]}`, describeContent(oci.TypeImage, child))
	from.request(http.MethodPut, "app/manifests/multi", oci.TypeIndex, index, http.StatusCreated)
	signature := from.pushImage("app", "", "signature", `,"subject":`+describeContent(oci.TypeIndex, index))
	large := from.pushImage("app", "large", "large", `,"annotations":{"pad":"`+strings.Repeat("x", 300<<10)+`"}`)
	old := from.pushImage("app", "latest", "old", "")
	from.pushImage("app", "v1", "old", "")
	from.pushImage("app/other", "v1", "other", "")
	from.pushImage("public.example/app", "v1", "other", "")
	all, names := filepath.Join(t.TempDir(), "all.tar"), filepath.Join(t.TempDir(), "names.tar")
	from.ok("backup --with-blobs " + all)
	from.ok("backup --with-blobs=false " + names)

	live := to.pushImage("app", "latest", "live", "")
	to.pushImage("app", "v1", "live", "")
	to.pushImage("app", "newer", "live", "")
	if err := os.WriteFile(filepath.Join(to.dir, "policy.yaml"), []byte(`immutable: [{repositories: [app], tags: ["v*"]}]`), 0o600); err != nil {
		t.Fatal(err)
	}
	to.ok("apply -f policy.yaml")
	to.ok("upstream add public.example --url https://127.0.0.1:1") // never contacted
	to.no("restore --yes --repo public.example/app "+all, "is mirrored")
	to.no("restore --yes --repo ap "+all, "the backup has no repository ap")
	to.no("restore --yes --repo= "+all, "must be the name of one repository")
	to.no("restore --repo app "+all, "would be created")

	// Without blobs no image is complete, so no tag appears, not even that of the index.
	to.no("restore --yes --repo app "+names, "neither the backup nor the mesh has this blob")
	to.request(http.MethodGet, "app/manifests/multi", "", "", http.StatusNotFound)

	to.ok("restore --yes --repo app "+all, "--overwrite-tags moves it", "it is immutable")
	to.wantImage("app", "multi", index, "child")
	to.wantImage("app", "large", large, "large")
	to.wantImage("app", digest.FromString(signature).String(), signature, "signature")
	to.wantImage("app", "latest", live, "live")
	if got := to.request(http.MethodGet, "app/referrers/"+digest.FromString(index).String(), "", "", http.StatusOK); !strings.Contains(got, digest.FromString(signature).String()) {
		t.Errorf("referrers: %s", got)
	}
	to.request(http.MethodGet, "app/other/tags/list", "", "", http.StatusNotFound)

	// The node refuses to move a tag that was pushed after the command's preview.
	operator := (&cli.Remote{Server: to.addr, SecretFile: to.secret}).Client()
	m := client.RestoredManifest{Digest: digest.FromString(old), MediaType: oci.TypeImage, Body: []byte(old), Tag: "newer"}
	if err := operator.RestoreManifest(t.Context(), "app", m); client.StatusCode(err) != http.StatusConflict {
		t.Errorf("moving a tag without overwrite: %v", err)
	}
	anonymous := client.New(client.Config{Server: "http://" + to.addr})
	_, listErr := anonymous.ExistingTags(t.Context(), "app")
	for _, err := range []error{listErr, anonymous.RestoreManifest(t.Context(), "app", m), anonymous.RelinkBlob(t.Context(), "app", m.Digest), anonymous.RestoreBlob(t.Context(), "app", m.Digest, strings.NewReader(old))} {
		if !errors.As(err, new(*client.TokenError)) && client.StatusCode(err) != http.StatusUnauthorized {
			t.Errorf("without credentials: %v", err)
		}
	}

	to.ok("restore --yes --repo app --overwrite-tags "+all, "moved")
	to.wantImage("app", "latest", old, "old")
	to.wantImage("app", "v1", live, "live")
	to.wantImage("app", "newer", live, "live")

	// A backup without blobs brings back a deleted image while the mesh has its bytes.
	from.request(http.MethodDelete, "app/other/manifests/v1", "", "", http.StatusAccepted)
	from.request(http.MethodDelete, "app/other/blobs/"+digest.FromString("other").String(), "", "", http.StatusAccepted)
	from.ok("restore --yes --repo app/other "+names, "created")
	from.request(http.MethodGet, "app/other/blobs/"+digest.FromString("other").String(), "", "", http.StatusOK)
}

// TestRestoreFindsTheSnapshot: after a backup that followed a mistake, the commands name what is missing, and where it is.
func TestRestoreFindsTheSnapshot(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	dir := filepath.Join(t.TempDir(), "backups")
	one := r.pushImage("team/app", "v1", "one", "")
	r.pushImage("team/app", "pr-1", "draft", "")
	r.pushImage("team/web", "v1", "one", "")
	r.pushImage("other", "v1", "one", "")
	first := strings.Fields(r.ok("backup --incremental " + dir))[1]
	for _, tag := range []string{"team/app/manifests/v1", "team/app/manifests/pr-1", "team/web/manifests/v1", "other/manifests/v1"} {
		r.request(http.MethodDelete, tag, "", "", http.StatusAccepted)
	}
	r.pushImage("late", "v1", "late", "")
	r.ok("backup --incremental --with-blobs=false --keep 1 "+dir, "cannot restore every image")

	r.says([]string{"none is restored", "such as team/app:pr-1, team/app:v1", "--snapshot " + first}, "", "restore", "--yes", "--repo", "team/app", dir)
	r.no("restore --yes --repo team/* --tag v* "+dir, "has no tag v* in team/*; the newest snapshot that has it is --snapshot "+first)
	r.no("restore --yes --repo nothing/** "+dir, "no other snapshot has")
	r.no("restore --yes --tag v1 "+dir, "--tag needs --repo")
	r.ok("restore --yes --json --repo team/* --tag v* --snapshot "+first+" "+dir, `"repositories"`, "team/web")
	r.wantImage("team/app", "v1", one, "one")
	r.wantImage("team/web", "v1", one, "one")
	r.request(http.MethodGet, "team/app/manifests/pr-1", "", "", http.StatusNotFound)
	r.request(http.MethodGet, "other/manifests/v1", "", "", http.StatusNotFound)

	r.fails("lacks blobs: late:v1", "", "restore", dir)
	r.fails("the newest that can is --snapshot "+first, "", "restore", dir)
	r.no("restore --yes "+dir, "--allow-incomplete")

	draft := filepath.Join(dir, "blobs", "sha256", digest.FromString("draft").Encoded())
	if err := os.Truncate(draft, 0); err != nil {
		t.Fatal(err)
	}
	r.no("restore --snapshot "+first+" "+dir, "lacks blobs: team/app:pr-1")
	if err := os.WriteFile(draft, []byte("DRAFT"), 0o600); err != nil {
		t.Fatal(err)
	}
	r.request(http.MethodDelete, "team/app/blobs/"+digest.FromString("draft").String(), "", "", http.StatusAccepted)
	r.ok("gc --deleted --yes")
	r.no("backup --incremental --verify "+dir, "snapshot "+first+" lacks 1 blob:\nmissing: team/app@"+digest.FromString("draft").String())
	r.no("backup --incremental --verify "+dir, "lacks blobs: team/app:pr-1")
}
