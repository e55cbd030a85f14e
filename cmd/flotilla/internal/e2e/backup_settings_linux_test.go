package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/opencontainers/go-digest"
)

// expire deletes a file of the backup directory, as a lifecycle rule would.
func (b *backupBench) expire(name string) {
	b.t.Helper()
	if b.bucket == nil {
		b.check(os.Remove(filepath.Join(b.location, name)))
		return
	}
	b.check(b.shell("AWS_CA_BUNDLE= rclone deletefile " + b.rcloneLocation() + "/" + name).Run())
}

func TestStoreAfterItsOldestFilesExpired(t *testing.T) {
	inEachStore(t, func(b *backupBench) {
		_, rest, _ := strings.Cut(b.ok(b.backupLine()), "snapshot ")
		firstSnapshot, _, _ := strings.Cut(rest, " ")
		b.pushTag("new", 100)
		b.ok("backup --incremental " + b.location)
		b.expire("flotilla-backup.json")
		b.expire("snapshots/" + firstSnapshot + "/catalogue")
		b.expire("blobs/sha256/" + digest.FromString(b.blobs["old"]).Encoded())

		to := b.newTarget()
		to.no("restore --yes "+b.location, "--allow-incomplete")
		to.ok("restore --yes --allow-incomplete " + b.location)
		to.wantImage("app", "new", b.manifests["new"], b.blobs["new"])
		to.ok("restore --yes --repo app --tag new " + b.location)
		to.no(b.backupLine(), "holds backups of the mesh")

		b.ok(b.backupLine(), "had lost its file flotilla-backup.json", "received 1 blob ")
		if out := b.ok(b.backupLine()); strings.Contains(out, "warning") {
			b.t.Error(out)
		}
		b.wantRestores("old", "new")
	})
}

func TestStoreWarnsOfExpiryAndVersioning(t *testing.T) {
	skipWithoutBuckets(t)
	inEachBucket(t, func(b *backupBench) {
		b.bucket.set(func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			w.Header().Set("X-Amz-Expiration", `expiry-date="Fri, 23 Dec 2050 00:00:00 GMT", rule-id="monthly"`)
			w.Header().Set("X-Amz-Version-Id", "7")
			forward.ServeHTTP(w, r)
		})
		b.ok(b.backupLine())
		b.ok(b.backupLine(), `lifecycle rule "monthly"`, "2050-12-23", "noncurrent versions")
	})
}

func TestThrottledTokenServiceIsAskedAgainAndNamed(t *testing.T) {
	b := newBackupBench(t)
	var requests atomic.Int32
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		code := "AccessDenied"
		if requests.Add(1) == 1 {
			code = "Throttling"
		}
		w.WriteHeader(http.StatusBadRequest)
		fmt.Fprintf(w, `<ErrorResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><Error><Code>%s</Code></Error></ErrorResponse>`, code)
	}))
	defer service.Close()
	token := filepath.Join(b.dir, "token")
	b.check(os.WriteFile(token, []byte("jwt"), 0o600))
	b.environ = append(b.environ, "AWS_ACCESS_KEY_ID=", "AWS_SECRET_ACCESS_KEY=", "AWS_WEB_IDENTITY_TOKEN_FILE="+token,
		"AWS_ENDPOINT_URL_S3="+service.URL, "AWS_ENDPOINT_URL_STS="+service.URL)
	b.no("backup --incremental s3://backups", "no key from the token service")
	if n := requests.Load(); n != 2 {
		t.Errorf("the service got %d requests, want 2", n)
	}
}

func TestEncryptionFlagsAreChecked(t *testing.T) {
	b := newBackupBench(t)
	b.environ = append(b.environ, "AWS_ENDPOINT_URL_S3="+b.node.URL)
	b.no("backup --incremental --s3-encryption AES256 "+t.TempDir(), "need s3://BUCKET/FOLDER")
	b.no("backup --incremental --s3-encryption yes s3://backups", "must be AES256")
	b.no("backup --incremental --s3-encryption-key-id k s3://backups", "needs --s3-encryption aws:kms")
}
