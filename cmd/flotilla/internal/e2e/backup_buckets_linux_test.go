package e2e

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

// The tests of this file need the servers of "make backup-s3", which runs TestBucketOutage and TestBucketSpeed as
// cases of their own, because they take minutes of the wall clock.

// failFromFirstBlob answers every request with 503 for length, from the first one for a blob on.
func (b *backupBench) failFromFirstBlob(length time.Duration) {
	var mu sync.Mutex
	var end time.Time
	b.bucket.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		mu.Lock()
		if end.IsZero() && strings.Contains(r.URL.Path, "/blobs/") {
			end = time.Now().Add(length)
		}
		isDown := time.Now().Before(end)
		mu.Unlock()
		if isDown {
			http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
			return
		}
		forward.ServeHTTP(w, r)
	})
}

// newTarget returns an empty mesh whose commands reach the bucket.
func (b *backupBench) newTarget() registry {
	to := asOperator(b.t)
	to.environ = append(to.environ, b.variables...)
	return to
}

// runWithoutDeadline runs a command line at r, which must succeed, and returns its output.
func (b *backupBench) runWithoutDeadline(r registry, script string) string {
	b.t.Helper()
	cmd := b.shell(script)
	cmd.Env = r.environ
	out, err := cmd.CombinedOutput()
	if err != nil {
		b.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

func TestBucketOutage(t *testing.T) {
	skipWithoutBuckets(t)
	inEachBucket(t, func(b *backupBench) {
		const length = 65 * time.Second // more than a node waits
		b.pushTag("large", 40<<20)
		b.failFromFirstBlob(length)
		b.t.Log(b.runWithoutDeadline(b.registry, `"$0" `+b.backupLine()))
		b.wantCounted(true)

		to := b.newTarget()
		var failDuringLargeBlob sync.Once
		b.bucket.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			forward.ServeHTTP(&halfwayWriter{ResponseWriter: w, onHalfway: func() {
				failDuringLargeBlob.Do(func() { b.failFromFirstBlob(length) })
				panic(http.ErrAbortHandler)
			}}, r)
		})
		if out := b.runWithoutDeadline(to, `"$0" restore --yes `+b.location); !strings.Contains(out, "is repeated for up to 5m") {
			b.t.Errorf("no warning in %s", out)
		}
		to.wantImage("app", "large", b.manifests["large"], b.blobs["large"])

		const want = `gave up after 5s (--s3-timeout): the server answered 503 "SlowDown`
		b.failFromFirstBlob(time.Hour)
		b.newTarget().no("restore --yes --s3-timeout 5s "+b.location, want)
		b.pushTag("new", 100)
		b.failFromFirstBlob(time.Hour)
		b.no(b.backupLine()+" --s3-timeout 5s", want)
	})
}

func TestBucketSpeed(t *testing.T) {
	skipWithoutBuckets(t)
	inEachBucket(t, func(b *backupBench) {
		const blobs, blobSize, roundTrip = 2000, 4 << 10, 30 * time.Millisecond
		const maxRatio, maxMiB = 1.5, 100
		for range blobs {
			blob := strings.Repeat(rand.Text(), blobSize/26)
			b.request(http.MethodPost, "app/blobs/uploads/?digest="+digest.FromString(blob).String(), "", blob, http.StatusCreated)
		}
		to := b.newTarget()
		b.bucket.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			time.Sleep(roundTrip)
			forward.ServeHTTP(w, r)
		})
		measure := func(r registry, command string) (seconds float64, mib int) {
			began := time.Now()
			b.runWithoutDeadline(r, "/usr/bin/time -f %M -o peak "+command)
			seconds = time.Since(began).Seconds()
			peak, err := os.ReadFile(filepath.Join(b.dir, "peak"))
			b.check(err)
			kib, err := strconv.Atoi(string(bytes.TrimSpace(peak)))
			b.check(err)
			return seconds, kib >> 10
		}
		rclone := fmt.Sprintf("env AWS_CA_BUNDLE= rclone copy --transfers 8 --ca-cert ca.crt --s3-endpoint %s ", b.bucket.URL)
		backup, backupMiB := measure(b.registry, `"$0" `+b.backupLine())
		restore, restoreMiB := measure(to, `"$0" restore --yes `+b.location)
		download, _ := measure(to, rclone+b.rcloneLocation()+" copy")
		upload, _ := measure(to, rclone+"copy "+b.rcloneLocation()+"-copy")
		for _, row := range []struct {
			name            string
			seconds, rclone float64
			mib             int
		}{{"backup", backup, upload, backupMiB}, {"restore", restore, download, restoreMiB}} {
			ratio := row.seconds / row.rclone
			b.t.Logf("%s: %.1f s, rclone %.1f s, ratio %.2f, peak memory %d MiB", row.name, row.seconds, row.rclone, ratio, row.mib)
			if ratio > maxRatio || row.mib >= maxMiB {
				b.t.Errorf("%s: the goal is a ratio of at most %.1f, in under %d MiB", row.name, maxRatio, maxMiB)
			}
		}
	})
}

func TestStoreWithArchivedBlobs(t *testing.T) {
	skipWithoutBuckets(t)
	inEachBucket(t, func(b *backupBench) {
		b.ok(b.backupLine())
		name := "blobs/sha256/" + digest.FromString(b.blobs["old"]).Encoded()
		entry := regexp.MustCompile(`(?s)(` + filepath.Base(name) + `</Key>.*?)</Contents>`)
		b.bucket.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			if !r.URL.Query().Has("list-type") {
				forward.ServeHTTP(w, r)
				return
			}
			listing := httptest.NewRecorder()
			forward.ServeHTTP(listing, r)
			_, _ = w.Write(entry.ReplaceAll(listing.Body.Bytes(), []byte("$1<StorageClass>DEEP_ARCHIVE</StorageClass></Contents>")))
		})
		want := "has 1 object (78 B) in an archive storage class, such as " + name
		b.ok(b.backupLine(), want)
		b.ok(b.backupLine()+" --json", `"archived"`)
		b.no("restore "+b.location, want)
		b.no("restore --repo app "+b.location, want)
		b.wantRestores("old") // the object has been thawed
	})
}
