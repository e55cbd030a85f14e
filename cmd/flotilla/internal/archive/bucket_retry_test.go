package archive

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// outage fails all requests to a bucket for a time.
type outage struct {
	s3   *fakeS3
	fail transportFunc

	mu     sync.Mutex
	length time.Duration
	after  int // requests until it begins, or -1 if it is not due
	end    time.Time
}

func slowDown(*http.Request) (*http.Response, error) {
	return refuse(http.StatusServiceUnavailable, "SlowDown")
}

func cutLink(*http.Request) (*http.Response, error) { return nil, errCut }

func staySilent(r *http.Request) (*http.Response, error) {
	<-r.Context().Done()
	return nil, r.Context().Err()
}

func (o *outage) schedule(afterRequests int, length time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.after = afterRequests
	o.length = length
}

func (o *outage) hasBegun() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.after < 0
}

func (o *outage) send(r *http.Request) (*http.Response, error) {
	o.mu.Lock()
	if o.after == 0 {
		o.end = time.Now().Add(o.length)
	}
	o.after = max(o.after-1, -1)
	isDown := time.Now().Before(o.end)
	o.mu.Unlock()
	if isDown {
		return o.fail(r)
	}
	return o.s3.send(r)
}

// backUpAndPrune is a whole run of the command with --verify and --keep 1, from a node that waits for a minute.
func backUpAndPrune(ctx context.Context, store Store, blobs string) error {
	d, err := LockDirectory(ctx, store, "mesh")
	if err != nil {
		return err
	}
	defer d.Unlock(ctx)
	if _, err := d.RemoveDamaged(ctx, func(_, _ int64) {}); err != nil {
		return err
	}
	fetch := func(context.Context, io.Reader) (io.ReadCloser, error) {
		return io.NopCloser(&impatientStream{bytes.NewReader(archiveOf(blobs, blobs, admin.BackupReport{})), time.Now()}), nil
	}
	if _, err := d.Add(ctx, fetch, time.Now()); err != nil {
		return err
	}
	_, err = d.Prune(ctx, 1)
	return err
}

// readAsNode restores the newest snapshot into a reader that waits for a minute, and returns the number of blobs.
func readAsNode(ctx context.Context, store Store) (blobs int, _ error) {
	snapshot, err := OpenSnapshot(ctx, store, "")
	if err != nil {
		return 0, err
	}
	err = SendSteadily(ctx, snapshot.WriteArchive, func(stream io.Reader) error {
		summary, err := Inspect(&impatientStream{stream, time.Now()})
		blobs = summary.Blobs
		return err
	})
	return blobs, err
}

// TestBucketOutlastsAnOutageAtEveryRequest includes outages that are longer than the lease.
func TestBucketOutlastsAnOutageAtEveryRequest(t *testing.T) {
	for name, c := range map[string]struct {
		fail   transportFunc
		length time.Duration
		first  int // an address that has never answered gets no time
	}{
		"503":          {slowDown, time.Minute, 0},
		"long 503":     {slowDown, 4 * time.Minute, 0},
		"broken link":  {cutLink, time.Minute, 1},
		"lost packets": {staySilent, 90 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
				blobs := "b c d " + strings.Repeat("e", 2*reserveSize)
				for after, o := c.first, (&outage{after: -1}); o.hasBegun(); after++ {
					must(0, backUpAndPrune(t.Context(), openBucket("", s3.send), "a"))
					o = &outage{s3: s3, fail: c.fail, after: after, length: c.length}
					if err := backUpAndPrune(t.Context(), openBucket("", o.send), blobs); err != nil {
						t.Fatalf("a backup with an outage after %d requests: %v", after, err)
					}
					during := &outage{s3: s3, fail: c.fail, after: after, length: c.length}
					if n, err := readAsNode(t.Context(), openBucket("", during.send)); n != 4 || err != nil {
						t.Fatalf("a restore with an outage after %d requests: %d blobs, %v", after, n, err)
					}
				}
			})
		})
	}
}

// TestBucketThatStaysAway also shows that the steps of a command do not each wait for the whole timeout.
func TestBucketThatStaysAway(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		for after, isDone := 0, false; !isDone; after++ {
			must(0, backUpAndPrune(t.Context(), openBucket("", s3.send), "a"))
			isDone = true
			for _, run := range []func(Store) error{
				func(s Store) error { _, err := readAsNode(t.Context(), s); return err },
				func(s Store) error { return backUpAndPrune(t.Context(), s, "b c") },
			} {
				var warnings atomic.Int64
				o := &outage{s3: s3, fail: slowDown, after: after, length: time.Hour}
				store := must(NewBucketStore("s3://bucket", BucketOptions{Transport: transportFunc(o.send), Timeout: testTimeout, Warn: func(string) { warnings.Add(1) }}))
				began := time.Now()
				err := run(store)
				if err == nil {
					continue
				}
				isDone = false
				wantError(t, err, `gave up after 5m0s (--s3-timeout): the server answered 503 "SlowDown`)
				if took := time.Since(began); took < testTimeout || took > testTimeout+leaseTTL+time.Minute || warnings.Load() == 0 || warnings.Load() > 10 {
					t.Errorf("after %d requests: it took %v, with %d warnings: %v", after, took, warnings.Load(), err)
				}
			}
			wantRestorable(t, openBucket("", s3.send))
		}
	})
}

func TestMistakesAreNotRepeatedForLong(t *testing.T) {
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		answer := func(status int, code string) transportFunc {
			return func(*http.Request) (*http.Response, error) { return refuse(status, code) }
		}
		for want, send := range map[string]transportFunc{
			"check the server at":    cutLink,
			"AWS_SECRET_ACCESS_KEY":  answer(http.StatusForbidden, "SignatureDoesNotMatch"),
			"AWS_SESSION_TOKEN":      answer(http.StatusBadRequest, "ExpiredToken"),
			"the bucket is full":     answer(http.StatusInsufficientStorage, "XMinioStorageFull"),
			"NotImplemented":         answer(http.StatusNotImplemented, "NotImplemented"),
			"--s3-url-style virtual": answer(http.StatusForbidden, "AccessDenied"),
			"in the host name":       answer(http.StatusForbidden, "PathStyleDomainForbidden"),
		} {
			began := time.Now()
			_, err := LockDirectory(t.Context(), openBucket("", send), "mesh")
			wantError(t, err, want)
			if took := time.Since(began); took > 10*time.Second {
				t.Errorf("it took %v: %v", took, err)
			}
		}
	})
}

func TestTheServiceForKeysMayBeUnavailable(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		token := filepath.Join(t.TempDir(), "token")
		must(0, os.WriteFile(token, []byte("jwt"), 0o600))
		setAWSVariables(t, "AWS_WEB_IDENTITY_TOKEN_FILE="+token, "AWS_ENDPOINT_URL_STS=http://127.0.0.1:2")
		end := time.Now().Add(time.Minute)
		lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			switch {
			case r.URL.Port() != "2":
				return s3.send(r)
			case time.Now().Before(end):
				return slowDown(r)
			}
			const answer = `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"/>`
			return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(answer))}, nil
		}))
	})
}

func TestTheRegionOfARefusalIsUsed(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		t.Setenv("AWS_REGION", "")
		lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if strings.Contains(r.Header.Get("Authorization"), "/far/") {
				return s3.send(r)
			}
			resp, err := refuse(http.StatusForbidden, "AccessDenied")
			if !r.URL.Query().Has("location") {
				resp.Header.Set("X-Amz-Bucket-Region", "far")
			}
			return resp, err
		}))
	})
}

// TestWhereRequestsGo opens no connection: the transport only records the URL.
func TestWhereRequestsGo(t *testing.T) {
	for _, c := range []struct{ endpoint, style, want string }{
		{"", "auto", "https://bucket.s3.dualstack.eu-west-1.amazonaws.com/name"},
		{"https://s3.eu-west-1.amazonaws.com", "auto", "https://bucket.s3.eu-west-1.amazonaws.com/name"},
		{"https://s3.dualstack.eu-west-1.amazonaws.com", "path", "https://s3.dualstack.eu-west-1.amazonaws.com/bucket/name"},
		{"https://s3.example", "auto", "https://s3.example/bucket/name"},
		{"https://s3.example", "virtual", "https://bucket.s3.example/name"},
		{"https://127.0.0.1:1", "virtual", "needs a host name"},
		{"https://s3.example", "dns", "must be auto, path or virtual"},
	} {
		setAWSVariables(t, "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret", "AWS_REGION=eu-west-1", "AWS_ENDPOINT_URL="+c.endpoint)
		var got string
		record := transportFunc(func(r *http.Request) (*http.Response, error) {
			got = r.URL.String()
			return refuse(http.StatusNotFound, "NoSuchKey")
		})
		if store, err := NewBucketStore("s3://bucket", BucketOptions{Transport: record, Timeout: testTimeout, URLStyle: c.style}); err != nil {
			got = err.Error()
		} else {
			_, _, _ = store.open(t.Context(), "name")
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}

func TestARefusedDeletionNamesRetention(t *testing.T) {
	for code, status := range map[string]int{"AccessDenied": 403, "RetentionPolicyNotMet": 403, "ObjectLockedByBucketPolicy": 409} {
		for folder, want := range map[string]string{"/": "locks/ must be exempt from retention", "/" + snapshotsDir: "retention must end before"} {
			withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
				send := func(r *http.Request) (*http.Response, error) {
					if r.Method == http.MethodDelete && strings.Contains(r.URL.Path, folder) {
						return refuse(status, code)
					}
					return s3.send(r)
				}
				must(0, backUpAndPrune(t.Context(), openBucket("", send), "a"))
				err := backUpAndPrune(t.Context(), openBucket("", send), "b")
				wantError(t, err, want)
				if text := fmt.Sprint(err); !strings.Contains(text, "the bucket's retention") || strings.Contains(text, "AWS_ACCESS_KEY_ID") {
					t.Error(text)
				}
			})
		}
	}
}
