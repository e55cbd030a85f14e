package archive

import (
	"net/http"
	"strings"
	"testing"
)

// collectWarnings adds two snapshots, of which one has a blob in parts, and prunes the first.
func collectWarnings(t *testing.T, encryption Encryption, send transportFunc) (warnings []string) {
	warn := func(text string) { warnings = append(warnings, text) }
	options := BucketOptions{Transport: send, Timeout: testTimeout, Encryption: encryption, Warn: warn}
	d := lockTestDirectory(t, must(NewBucketStore("s3://bucket", options)))
	must(d.tryAdd(strings.Repeat("x", minPartSize+1)))
	must(d.tryAdd(""))
	must(d.Prune(t.Context(), 1))
	return warnings
}

func TestBucketSettingsCauseOneWarning(t *testing.T) {
	const expiry = `expiry-date="Fri, 23 Dec 2050 00:00:00 GMT", rule-id="monthly"`
	for _, c := range []struct{ folder, header, value, want string }{
		{"", "X-Amz-Expiration", expiry, `rule "monthly"`},
		{blobsDir, "X-Amz-Expiration", expiry, "2050-12-23"},
		{locksDir, "X-Amz-Expiration", expiry, ""},
		{"", "X-Amz-Version-Id", "7", "noncurrent versions"},
		{"", "X-Amz-Version-Id", "null", ""},
	} {
		withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
			warnings := collectWarnings(t, Encryption{}, func(r *http.Request) (*http.Response, error) {
				resp, err := s3.send(r)
				if strings.HasPrefix(r.URL.Path, "/bucket/"+c.folder) {
					resp.Header.Set(c.header, c.value)
				}
				return resp, err
			})
			wantOnlyWarning(t, warnings, c.want)
		})
	}
}

// wantOnlyWarning expects one warning with the text want, or none for "".
func wantOnlyWarning(t *testing.T, warnings []string, want string) {
	t.Helper()
	if want == "" && len(warnings) == 0 {
		return
	}
	if want == "" || len(warnings) != 1 || !strings.Contains(warnings[0], want) {
		t.Errorf("got %q, want %q", warnings, want)
	}
}

func TestBucketPolicyDemandsEncryption(t *testing.T) {
	const header = "X-Amz-Server-Side-Encryption"
	for _, demanded := range []Encryption{{"AES256", ""}, {"aws:kms", "alias/backups"}} {
		withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
			send := func(r *http.Request) (*http.Response, error) {
				got := Encryption{r.Header.Get(header), r.Header.Get(header + "-Aws-Kms-Key-Id")}
				isWrite := r.Method == http.MethodPut || r.Method == http.MethodPost
				beginsObject := isWrite && !r.URL.Query().Has("uploadId")
				if beginsObject && got != demanded {
					return refuse(http.StatusForbidden, "AccessDenied")
				}
				if !beginsObject && got != (Encryption{}) {
					return refuse(http.StatusBadRequest, "InvalidArgument")
				}
				resp, err := s3.send(r)
				resp.Header.Set(header, got.Algorithm)
				return resp, err
			}
			_, err := LockDirectory(t.Context(), openBucket("", send), "mesh")
			wantError(t, err, "--s3-encryption")
			wantOnlyWarning(t, collectWarnings(t, demanded, send), "")
		})
	}
}

func TestServerIgnoresEncryption(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		wantOnlyWarning(t, collectWarnings(t, Encryption{Algorithm: "AES256"}, s3.send), "may not be encrypted")
	})
}

func TestSnapshotsOfAnUnknownMeshAreReadButNotClaimed(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		d := lockTestDirectory(t, openBucket("", s3.send))
		must(d.tryAdd("a")) // its metadata names no mesh
		must(0, d.Unlock(t.Context()))
		delete(s3.Objects, markerFile)
		wantRestorable(t, d.store)
		_, err := LockDirectory(t.Context(), d.store, "mesh")
		wantError(t, err, "no snapshot tells whose backups")
	})
}
