package e2e

import (
	"bytes"
	"crypto/rand"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/opencontainers/go-digest"
)

// fault handles a request in place of a faultProxy, which passes it on with forward.
type fault func(w http.ResponseWriter, r *http.Request, forward http.Handler)

type faultProxy struct {
	*httptest.Server
	fault atomic.Pointer[fault]
}

func (p *faultProxy) set(f fault) { p.fault.Store(&f) }

func (p *faultProxy) heal() { p.fault.Store(nil) }

func newFaultProxy(t *testing.T, host string, start func(http.Handler) *httptest.Server) *faultProxy {
	forward := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: host})
	forward.Transport = &http.Transport{DisableKeepAlives: true, DisableCompression: true}
	forward.ErrorLog = log.New(io.Discard, "", 0)
	p := &faultProxy{}
	p.Server = start(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body) // only then does the server notice a client that leaves
		if err != nil {
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		if f := p.fault.Load(); f != nil {
			(*f)(w, r, forward)
		} else {
			forward.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(p.Close)
	return p
}

// halfwayWriter calls onHalfway before each write after the first 5.5 MiB, which are more than one part of an upload.
type halfwayWriter struct {
	http.ResponseWriter
	written   int
	onHalfway func()
}

func (w *halfwayWriter) Write(p []byte) (int, error) {
	if w.written > 11<<19 {
		w.onHalfway()
	}
	w.written += len(p)
	return w.ResponseWriter.Write(p)
}

// backupBench is a node with the image app:old, and a place for its backups. Commands reach both through proxies.
type backupBench struct {
	registry
	node, bucket *faultProxy // bucket is nil for a directory on a disk
	location     string
	variables    []string          // for the bucket
	blobs        map[string]string // of each tag
	manifests    map[string]string
}

// inEachStore runs test with a directory on a disk, and with the bucket "backups" of each S3 server in FLOTILLA_TEST_S3.
// "make backup-s3" starts those, and lists them as NAME=HOST:PORT. Each NAME is also a remote of rclone.
func inEachStore(t *testing.T, test func(*backupBench)) {
	t.Run("disk", func(t *testing.T) {
		b := newBackupBench(t)
		b.location = filepath.Join(t.TempDir(), "backups")
		test(b)
	})
	inEachBucket(t, test)
}

func inEachBucket(t *testing.T, test func(*backupBench)) {
	t.Parallel()
	for server := range strings.FieldsSeq(os.Getenv("FLOTILLA_TEST_S3")) {
		name, host, _ := strings.Cut(server, "=")
		t.Run(name, func(t *testing.T) {
			b := newBackupBench(t)
			b.bucket = newFaultProxy(t, host, httptest.NewTLSServer)
			b.location = "s3://backups/suite/" + rand.Text()
			ca := filepath.Join(b.dir, "ca.crt")
			b.check(os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: b.bucket.Certificate().Raw}), 0o600))
			b.variables = []string{"AWS_ENDPOINT_URL_S3=" + b.bucket.URL, "AWS_CA_BUNDLE=" + ca}
			b.environ = append(b.environ, b.variables...)
			test(b)
		})
	}
}

func skipWithoutBuckets(t *testing.T) {
	if os.Getenv("FLOTILLA_TEST_S3") == "" {
		t.Skip("needs the servers of make backup-s3")
	}
}

func newBackupBench(t *testing.T) *backupBench {
	t.Parallel()
	b := &backupBench{registry: asOperator(t), blobs: map[string]string{}, manifests: map[string]string{}}
	b.node = newFaultProxy(t, b.addr, httptest.NewServer)
	b.environ = append(b.environ, "FLOTILLA_SERVER="+b.node.URL)
	b.pushTag("old", 100)
	return b
}

func (b *backupBench) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *backupBench) pushTag(tag string, size int) {
	b.blobs[tag] = strings.Repeat(rand.Text(), size/26)
	b.manifests[tag] = b.pushImage("app", tag, b.blobs[tag], "")
}

func (b *backupBench) backupLine() string { return "backup --incremental --keep 1 " + b.location }

// shell returns a script as a command, in which $0 is flotilla.
func (b *backupBench) shell(script string) *exec.Cmd {
	cmd := exec.CommandContext(b.t.Context(), "sh", "-ec", script, b.bin)
	cmd.Dir = b.dir
	cmd.Env = b.environ
	return cmd
}

func (b *backupBench) shellFails(script, want string) {
	b.t.Helper()
	if out, err := b.shell(script).CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
		b.t.Fatalf("%s: %v\n%s\nwant %q", script, err, out, want)
	}
}

// backUpUncounted adds a snapshot, and then pushes a large image. The confirmation does not reach the
// node, so its metric stays absent.
func (b *backupBench) backUpUncounted() {
	b.node.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		if strings.HasSuffix(r.URL.Path, "/confirm") {
			_, _ = io.WriteString(w, "{}")
			return
		}
		forward.ServeHTTP(w, r)
	})
	if out := b.ok(b.backupLine()); strings.Contains(out, "warning") {
		b.t.Error(out)
	}
	b.node.heal()
	b.pushTag("large", 6<<20)
}

func (b *backupBench) wantCounted(want bool) {
	b.t.Helper()
	resp, err := http.Get("http://" + b.addr + "/metrics")
	b.check(err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	b.check(err)
	if got := bytes.Contains(text, []byte("\nflotilla_backup_last_timestamp_seconds ")); got != want {
		b.t.Errorf("the node has counted a backup: %t", got)
	}
}

// wantRestores restores the newest snapshot into a new mesh, which must then have these tags and no other blobs.
func (b *backupBench) wantRestores(tags ...string) registry {
	b.t.Helper()
	to := asOperator(b.t)
	to.environ = append(to.environ, b.variables...)
	to.ok("restore --yes "+b.location, fmt.Sprintf("restored the metadata and %d blob", len(tags)))
	for _, tag := range tags {
		to.wantImage("app", tag, b.manifests[tag], b.blobs[tag])
	}
	return to
}

// wantUnharmed checks that failed backups have not counted or changed the snapshot, and that the next one succeeds.
func (b *backupBench) wantUnharmed() {
	b.t.Helper()
	b.wantCounted(false)
	b.wantRestores("old")
	b.ok(b.backupLine(), "and 2 blobs", "deleted 1 snapshot")
	b.wantCounted(true)
	if !b.isMinIO() && b.hasPartialUpload() { // MinIO removes them itself, after a day
		b.t.Error("a broken upload still takes up space")
	}
}

func (b *backupBench) isMinIO() bool { return filepath.Base(b.t.Name()) == "minio" }

func (b *backupBench) rcloneLocation() string {
	if b.bucket == nil {
		return b.location
	}
	return strings.Replace(b.location, "s3://", filepath.Base(b.t.Name())+":", 1)
}

func (b *backupBench) hasPartialUpload() bool {
	if b.bucket == nil {
		files, err := os.ReadDir(filepath.Join(b.location, "tmp"))
		if os.IsNotExist(err) { // a backup begins by replacing the folder
			return false
		}
		b.check(err)
		return len(files) > 0
	}
	prefix := b.rcloneLocation()
	if b.isMinIO() { // it lists uploads only by their exact name
		prefix += "/blobs/sha256/" + digest.FromString(b.blobs["large"]).Encoded()
	}
	out, err := b.shell("AWS_CA_BUNDLE= rclone backend list-multipart-uploads " + prefix).CombinedOutput()
	if bytes.Contains(out, []byte("NoSuchUpload")) { // the answer of rclone's server until the bucket's first upload
		return false
	}
	if err != nil {
		b.t.Fatalf("%v: %s", err, out)
	}
	return bytes.Contains(out, []byte(filepath.Base(b.location)+"/blobs/"))
}

// startHalfway returns a backup that has begun to store the large blob, and gets the rest after resume.
func (b *backupBench) startHalfway() (cmd *exec.Cmd, resume func()) {
	held := make(chan struct{})
	resume = sync.OnceFunc(func() { close(held) })
	b.t.Cleanup(resume)
	b.node.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		forward.ServeHTTP(&halfwayWriter{ResponseWriter: w, onHalfway: func() { <-held }}, r)
	})
	cmd = b.shell(`exec "$0" ` + b.backupLine())
	b.check(cmd.Start())
	await(b.t, "the upload to begin", func() error {
		if !b.hasPartialUpload() {
			return os.ErrNotExist
		}
		return nil
	})
	return cmd, resume
}

func TestStoreRoundTrip(t *testing.T) {
	inEachStore(t, func(b *backupBench) {
		b.pushTag("empty", 0)
		b.backUpUncounted()
		var wasBroken atomic.Bool
		b.node.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			forward.ServeHTTP(&halfwayWriter{ResponseWriter: w, onHalfway: func() {
				if !wasBroken.Swap(true) {
					panic(http.ErrAbortHandler)
				}
			}}, r)
		})
		b.ok(b.backupLine()+" --verify", "received 1 blob ", "deleted 1 snapshot")
		to := b.wantRestores("old", "empty", "large")
		to.no(b.backupLine(), "holds backups of the mesh")

		b.ok("rm --yes --all app")
		b.ok("gc --deleted --yes")
		b.ok("restore --yes --repo app --tag old "+b.location, "created")
		b.wantImage("app", "old", b.manifests["old"], b.blobs["old"])
		b.ok(b.backupLine(), "deleted 1 snapshot and 2 blobs")
	})
}

func TestMistypedURLIsNoLocalBackup(t *testing.T) {
	b := newBackupBench(t)
	for _, line := range []string{
		"backup --incremental s3:backups", "backup --with-blobs s3:backups", "backup --incremental S3://backups/a",
		"backup --incremental ' s3://backups'", "restore s3:/backups/a", "restore https://127.0.0.1:1/backups",
	} {
		b.shellFails(`"$0" `+line, "s3://BUCKET/FOLDER")
	}
	b.wantCounted(false)
	b.check(b.shell(`"$0" backup --incremental ./s3:local; "$0" backup --incremental s3:local; "$0" backup 12:30.tar`).Run())
}

func TestStoreAfterAKill(t *testing.T) {
	inEachStore(t, func(b *backupBench) {
		b.backUpUncounted()
		cmd, resume := b.startHalfway()
		b.check(cmd.Process.Signal(syscall.SIGKILL))
		_ = cmd.Wait()
		resume()
		b.wantUnharmed()
	})
}

func TestStoreWithTwoWriters(t *testing.T) {
	inEachStore(t, func(b *backupBench) {
		b.backUpUncounted()
		first, resume := b.startHalfway()
		b.no(b.backupLine(), "another backup is writing")
		resume()
		b.check(first.Wait())
		b.wantRestores("old", "large")
	})
}

// failSecondParts lets fail answer the second part of each upload.
func (b *backupBench) failSecondParts(fail http.HandlerFunc) {
	b.bucket.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		if r.URL.Query().Get("partNumber") == "2" {
			forward = fail
		}
		forward.ServeHTTP(w, r)
	})
}

func TestStoreIsFull(t *testing.T) {
	inEachStore(t, func(b *backupBench) {
		b.shellFails(`"$0" backup --with-blobs - >/dev/full`, "no space left")
		b.shellFails(`ulimit -f 1; "$0" backup --with-blobs file.tar`, "file too large")
		b.backUpUncounted()
		if b.bucket == nil {
			b.shellFails(`ulimit -f 2048; "$0" `+b.backupLine(), "file too large")
		} else {
			b.failSecondParts(func(w http.ResponseWriter, _ *http.Request) {
				http.Error(w, "<Error><Code>QuotaExceeded</Code></Error>", http.StatusForbidden)
			})
			b.no(b.backupLine(), "the bucket is full")
			b.bucket.heal()
		}
		b.wantUnharmed()
	})
}

func TestStoreWithWrongSettings(t *testing.T) {
	skipWithoutBuckets(t)
	inEachBucket(t, func(b *backupBench) {
		b.backUpUncounted()
		for _, line := range []string{b.backupLine(), "restore " + b.location} {
			b.shellFails(`AWS_SECRET_ACCESS_KEY=wrong "$0" `+line, "check AWS_ACCESS_KEY_ID")
			b.shellFails(`AWS_CA_BUNDLE= "$0" `+line, "AWS_CA_BUNDLE")
		}
		b.no("backup --incremental s3://absent/registry", "create the bucket")
		b.no("backup "+b.location, "needs --incremental")
		b.wantUnharmed()
	})
}

func TestStoreBreaksOrGoesSilent(t *testing.T) {
	skipWithoutBuckets(t)
	inEachBucket(t, func(b *backupBench) {
		b.backUpUncounted()
		b.failSecondParts(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		b.no(b.backupLine()+" --s3-timeout 5s", "the backup is incomplete: write "+b.location)
		b.failSecondParts(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
		b.no(b.backupLine()+" --s3-timeout 5s", "gave up after 5s (--s3-timeout)")
		b.bucket.heal()
		b.wantUnharmed()
	})
}

func TestStoreStallsOnceDuringARestore(t *testing.T) {
	skipWithoutBuckets(t)
	inEachBucket(t, func(b *backupBench) {
		b.ok(b.backupLine())
		var hasStalled atomic.Bool
		b.bucket.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			if strings.Contains(r.URL.Path, "/blobs/") && !hasStalled.Swap(true) {
				<-r.Context().Done()
				return
			}
			forward.ServeHTTP(w, r)
		})
		b.wantRestores("old")
	})
}

// releasedRecipe is how the manual of 0.4.0 copies backups to S3.
const releasedRecipe = `
"$0" backup --incremental --keep 14 $dir
rclone copy --checksum --immutable --include /flotilla-backup.json $dir $bucket
rclone copy --checksum $dir/blobs $bucket/blobs
rclone sync --checksum --delete-after --exclude /lock --exclude '/tmp/**' $dir $bucket`

// TestStoreOfTheRcloneRecipe runs the recipe with the command in FLOTILLA_TEST_RELEASED, continues its bucket, and has
// that command restore a download of the result.
func TestStoreOfTheRcloneRecipe(t *testing.T) {
	skipWithoutBuckets(t)
	inEachStore(t, func(b *backupBench) {
		runReleased := func(at registry, script string) {
			cmd := exec.Command("sh", "-ec", script, os.Getenv("FLOTILLA_TEST_RELEASED"))
			cmd.Env = slices.Concat(at.environ, []string{"AWS_CA_BUNDLE=", "dir=" + b.t.TempDir(), "bucket=" + b.rcloneLocation()})
			if out, err := cmd.CombinedOutput(); err != nil {
				b.t.Fatalf("%v\n%s", err, out)
			}
		}
		runReleased(b.registry, releasedRecipe)
		b.wantCounted(true)
		b.wantRestores("old")
		b.pushTag("new", 100)
		b.ok(b.backupLine(), "received 1 blob ", "deleted 1 snapshot")
		to := asOperator(b.t)
		runReleased(to, `rclone copy $bucket $dir; "$0" restore --yes $dir`)
		to.wantImage("app", "new", b.manifests["new"], b.blobs["new"])
	})
}
