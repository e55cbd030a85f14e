package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
)

var errCut = errors.New("the link is cut")

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %q", err, text)
	}
}

func (d *testDirectory) tryAdd(blobs string) (Added, error) {
	return d.Add(d.t.Context(), fetching(archiveOf(blobs, blobs, admin.BackupReport{})), d.now)
}

// wantRestorable checks that the store has snapshots, and that each gives a complete archive.
func wantRestorable(t *testing.T, store Store) {
	t.Helper()
	for _, name := range append(must(OpenSnapshot(t.Context(), store, "")).Others, "") {
		var out bytes.Buffer
		snapshot := must(OpenSnapshot(t.Context(), store, name))
		must(0, snapshot.WriteArchive(t.Context(), &out))
		if !snapshot.Summary.IsComplete() || !must(Inspect(&out)).IsComplete() {
			t.Errorf("snapshot %s: %+v", snapshot.Name, snapshot.Summary)
		}
	}
}

// TestBucketSurvivesACutAtEveryRequest also shows that the next run removes all leftovers, the lock included.
func TestBucketSurvivesACutAtEveryRequest(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		backUp := func(send transportFunc, blobs string) error {
			d, err := LockDirectory(t.Context(), openBucket("", send), "mesh")
			if err != nil {
				return err
			}
			defer d.Unlock(t.Context())
			if _, err := d.Add(t.Context(), fetching(archiveOf(blobs, blobs, admin.BackupReport{})), time.Now()); err != nil {
				return err
			}
			_, err = d.Prune(t.Context(), 1)
			return err
		}
		for allowed, err := int64(0), errCut; err != nil; allowed++ {
			must(0, backUp(s3.send, "a"))
			if len(s3.Objects) != 4 {
				t.Fatalf("after %d requests and another run, the bucket has %d objects", allowed-1, len(s3.Objects))
			}
			var sent atomic.Int64
			err = backUp(func(r *http.Request) (*http.Response, error) {
				if sent.Add(1) > allowed {
					return nil, errCut
				}
				return s3.send(r)
			}, "b c")
			wantRestorable(t, openBucket("", s3.send))
			time.Sleep(leaseTTL)
		}
	})
}

func TestBucketFoldersStayApart(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		s3.Objects["prod/"] = fakes3.Object{}
		s3.Uploads["broken"] = fakes3.Upload{Key: "prod/blobs/sha256/a"}
		s3.Uploads["foreign"] = fakes3.Upload{Key: "prod/inner/blobs/sha256/a"}
		other := lockTestDirectory(t, openBucket("prod2", s3.send))
		must(other.tryAdd("x"))
		d := lockTestDirectory(t, openBucket("/prod/", s3.send))
		must(d.tryAdd("old"))
		s3.Objects["prod/snapshots/20990101T000000Z/"] = fakes3.Object{} // as a server with versions lists a deleted folder
		last := must(d.tryAdd("new"))
		must(d.Prune(t.Context(), 1))
		d.wantSnapshots(last)
		d.wantBlobs("new")
		other.wantBlobs("x")
		if len(s3.Uploads) != 1 || s3.Uploads["foreign"].Key == "" || last.Snapshot > "2099" {
			t.Errorf("uploads %v, snapshot %s", s3.Uploads, last.Snapshot)
		}
		_, err := LockDirectory(t.Context(), openBucket("", s3.send), "mesh")
		wantError(t, err, "is not a backup directory")
	})
}

func TestBucketIsListedOnceForAllSnapshots(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		var requests atomic.Int64
		d := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if strings.Contains(r.URL.String(), "sha256") {
				requests.Add(1)
			}
			return s3.send(r)
		}))
		const blobs = "a b c d e f g"
		must(d.tryAdd(blobs))
		must(d.Add(t.Context(), func(ctx context.Context, known io.Reader) (io.ReadCloser, error) {
			if list := must(io.ReadAll(known)); bytes.Count(list, []byte("\n")) != 7 {
				t.Errorf("known: %s", list)
			}
			return fetching(archiveOf("", blobs, admin.BackupReport{}))(ctx, nil)
		}, d.now))
		requests.Store(0)
		must(d.Prune(t.Context(), 2))
		if requests.Load() != 3 {
			t.Errorf("%d requests for three pages of blobs", requests.Load())
		}
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := listBlobs(ctx, d.store)
		wantError(t, err, "canceled")
	})
}

func TestBucketStoresNoPaddedBlob(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		d := lockTestDirectory(t, openBucket("", s3.send))
		blobs := "good smallEND " + strings.Repeat("x", minPartSize) + "END"
		padded := bytes.ReplaceAll(archiveOf(blobs, blobs, admin.BackupReport{}), []byte("END"), make([]byte, 3))
		added := must(d.Add(t.Context(), fetching(padded), d.now))
		d.wantBlobs("good")
		must(0, d.Unlock(t.Context()))
		if added.MissingTotal != 2 || len(s3.Uploads) > 0 {
			t.Errorf("%d blobs are missing, and %d uploads open", added.MissingTotal, len(s3.Uploads))
		}
	})
}

func TestABlobThatVanishesDuringABackupIsMissing(t *testing.T) {
	d := newTestDirectory(t)
	must(d.tryAdd("a"))
	added := must(d.Add(t.Context(), func(ctx context.Context, _ io.Reader) (io.ReadCloser, error) {
		must(0, os.Remove(blobPath(d.path, digest.FromString("a"))))
		return fetching(archiveOf("", "a", admin.BackupReport{}))(ctx, nil)
	}, d.now))
	if added.IsComplete() || must(OpenSnapshot(t.Context(), d.store, "")).Summary.IsComplete() {
		t.Error("the snapshot counts as complete")
	}
}

// impatientStream breaks as a node's does when its reader pauses for a minute.
type impatientStream struct {
	from     io.Reader
	lastRead time.Time
}

func (s *impatientStream) Read(p []byte) (int, error) {
	if time.Since(s.lastRead) > time.Minute {
		return 0, io.ErrUnexpectedEOF
	}
	s.lastRead = time.Now()
	return s.from.Read(p)
}

// slowBody passes 128 kbit/s, so a part takes longer than a node waits, a request may stall or a lease lasts.
type slowBody struct{ io.ReadCloser }

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), 64<<10)])
	time.Sleep(time.Duration(n) * time.Second / 16_000)
	return n, err
}

func TestBucketBehindASlowLink(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		var parts atomic.Int64
		d := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if r.URL.Query().Has("partNumber") {
				parts.Add(1)
				r.Body = slowBody{r.Body}
			}
			return s3.send(r)
		}))
		blob := strings.Repeat("x", transferMemory+1) // the node waits for the first parts
		whole := archiveOf(blob, blob, admin.BackupReport{})
		must(d.Add(t.Context(), func(context.Context, io.Reader) (io.ReadCloser, error) {
			return io.NopCloser(&impatientStream{bytes.NewReader(whole), time.Now()}), nil
		}, d.now))
		wantRestorable(t, d.store)
		if parts.Load() != 4 {
			t.Errorf("%d parts were sent, want 4", parts.Load())
		}
	})
}

func TestAStreamThatGetsNoFurtherEndsTheBackup(t *testing.T) {
	d := newTestDirectory(t)
	_, err := d.Add(t.Context(), func(context.Context, io.Reader) (io.ReadCloser, error) {
		return io.NopCloser(io.MultiReader(bytes.NewReader(archiveOf("a", "a", admin.BackupReport{})[:1100]), iotest.ErrReader(errCut))), nil
	}, d.now)
	wantError(t, err, errCut.Error())
}

func TestBucketWithAnUnreliableServer(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		var attempts sync.Map
		d := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if _, isRepeated := attempts.LoadOrStore([2]string{r.Method, r.URL.String()}, true); !isRepeated {
				return refuse(http.StatusInternalServerError, "InternalError")
			}
			if r.URL.Query().Has("uploads") {
				return refuse(http.StatusForbidden, "AccessDenied")
			}
			resp, err := s3.send(r)
			if resp.ContentLength > 10 {
				resp.Body = io.NopCloser(io.MultiReader(io.LimitReader(resp.Body, 10), iotest.ErrReader(io.ErrUnexpectedEOF)))
			}
			return resp, err
		}))
		must(d.tryAdd("a-blob-whose-download-breaks-off-several-times"))
		wantRestorable(t, d.store)
	})
}

func TestASilentBucketIsNotCalledDamaged(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		var isSilent atomic.Bool
		d := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if isSilent.Load() && r.Method == http.MethodGet && r.URL.RawQuery == "" {
				<-r.Context().Done()
				return nil, r.Context().Err()
			}
			return s3.send(r)
		}))
		must(d.tryAdd("a"))
		must(d.tryAdd("b"))
		isSilent.Store(true)
		_, pruneErr := d.Prune(t.Context(), 1)
		_, removeErr := d.RemoveDamaged(t.Context(), func(_, _ int64) {})
		_, findErr := d.FindDamagedSnapshots(t.Context(), nil)
		for _, err := range []error{pruneErr, removeErr, findErr} {
			wantError(t, err, "no progress for 1m")
		}
		isSilent.Store(false)
		d.wantBlobs("a b")
	})
}

func TestBucketLeaseIsTakenOnlyFromAStoppedCommand(t *testing.T) {
	for _, skew := range []time.Duration{-10 * time.Minute, 10 * time.Minute} {
		withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
			s3.Skew = skew
			var isCut atomic.Bool
			first := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
				if isCut.Load() {
					return nil, errCut
				}
				return s3.send(r)
			}))
			time.Sleep(3 * leaseTTL)
			_, err := LockDirectory(t.Context(), openBucket("", s3.send), "mesh")
			wantError(t, err, "another backup is writing")

			isCut.Store(true)
			second := lockTestDirectory(t, openBucket("", s3.send))
			added := must(second.tryAdd("a"))
			must(0, second.Unlock(t.Context()))
			isCut.Store(false)
			time.Sleep(leaseTTL)
			_, err = first.tryAdd("b")
			wantError(t, err, errLeaseLost.Error()+", and another backup has taken it")
			wantError(t, first.store.delete(t.Context(), blobName(digest.FromString("a"))), errLeaseLost.Error()+", and another backup has taken it")
			second.wantSnapshots(added)
			wantRestorable(t, second.store)
		})
	}
}

func TestSimultaneousCommandsTakeTurns(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		var holders atomic.Int64
		var commands sync.WaitGroup
		for range 3 {
			commands.Go(func() {
				lease := must(openBucket("", func(r *http.Request) (*http.Response, error) {
					time.Sleep(50 * time.Millisecond)
					return s3.send(r)
				}).lock(t.Context()))
				if holders.Add(1) > 1 {
					t.Error("two commands hold the lock")
				}
				time.Sleep(leaseRenewalInterval / 2)
				holders.Add(-1)
				must(0, lease.release(t.Context()))
			})
		}
		commands.Wait()
	})
}

func TestMistakesInABucketsSettings(t *testing.T) {
	for _, c := range []struct{ location, variable, want string }{
		{"s3://", "AWS_REGION=", "must be s3://BUCKET"},
		{"s3://key:hunter2@bucket/a", "AWS_REGION=", "must be s3://BUCKET"},
		{"s3://localhost:9000/bucket", "AWS_REGION=", "the server goes into"},
		{"s3://bucket/a/../b", "AWS_REGION=", "must be s3://BUCKET"},
		{"s3://bucket", "AWS_ENDPOINT_URL=127.0.0.1:1", "must be a URL"},
		{"s3://bucket", "AWS_ENDPOINT_URL_S3=http://127.0.0.1:1/bucket", "without a path"},
		{"s3://bucket", "AWS_SECRET_ACCESS_KEY=hunter2", "set both"},
		{"s3://bucket", "AWS_SECRET_ACCESS_KEY=hunter2\n", "AWS_SECRET_ACCESS_KEY begins or ends with"},
		{"s3://bucket", "AWS_REGION=test\r", "AWS_REGION begins or ends with"},
	} {
		setAWSVariables(t, c.variable)
		_, err := NewBucketStore(c.location, BucketOptions{})
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// TestBucketCredentials has one mock on loopback for the bucket, the token service and the metadata service.
func TestBucketCredentials(t *testing.T) {
	mock := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.HasPrefix(r.URL.Path, "/bucket/"):
			http.ServeContent(w, r, "", time.Now(), strings.NewReader(r.Header.Get("Authorization")))
		case r.FormValue("WebIdentityToken") == "jwt":
			fmt.Fprint(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/">
				<AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>web</AccessKeyId><SecretAccessKey>s</SecretAccessKey></Credentials>
				</AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`)
		case strings.HasSuffix(r.URL.Path, "/role"):
			fmt.Fprint(w, `{"Code":"Success","AccessKeyId":"instance","SecretAccessKey":"s"}`)
		default:
			fmt.Fprint(w, "role")
		}
	}))
	defer mock.Close()
	onlyMock := transportFunc(func(r *http.Request) (*http.Response, error) {
		if r.URL.Host != mock.Listener.Addr().String() {
			return nil, errors.New("this is not the mock's address")
		}
		return mock.Client().Transport.RoundTrip(r)
	})
	token := filepath.Join(t.TempDir(), "token")
	must(0, os.WriteFile(token, []byte("jwt"), 0o600))
	for _, c := range []struct {
		variables []string
		metadata  http.RoundTripper
		want      string
	}{
		{nil, nil, "add --s3-instance-role"},
		{nil, onlyMock, "Credential=instance/"},
		{[]string{"AWS_WEB_IDENTITY_TOKEN_FILE=" + token}, nil, "Credential=web/"},
		{[]string{"AWS_ACCESS_KEY_ID=static", "AWS_SECRET_ACCESS_KEY=s"}, onlyMock, "Credential=static/"},
	} {
		setAWSVariables(t, append(c.variables,
			"AWS_ENDPOINT_URL="+mock.URL, "AWS_ENDPOINT_URL_STS="+mock.URL, "AWS_EC2_METADATA_SERVICE_ENDPOINT="+mock.URL)...)
		var signature []byte
		store, err := NewBucketStore("s3://bucket", BucketOptions{Transport: onlyMock, MetadataTransport: c.metadata, Timeout: testTimeout})
		if err == nil {
			signature, err = readFile(t.Context(), store, markerFile)
		}
		if got := fmt.Sprint(string(signature), err); !strings.Contains(got, c.want) {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}
}

func TestALeaseThatTheServerLosesIsWrittenOnceMore(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		losses := 3
		send := func(r *http.Request) (*http.Response, error) {
			response, err := s3.send(r)
			if r.Method == http.MethodPut && losses > 0 {
				losses--
				clear(s3.Objects)
			}
			return response, err
		}
		_, err := openBucket("", send).lock(t.Context())
		wantError(t, err, "does not list an object")
		d := lockTestDirectory(t, openBucket("", send))
		must(0, d.Unlock(t.Context()))
	})
}

func TestALostAnswerToTheEndOfAnUpload(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		isAborted := true
		d := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			isCompletion := r.Method == http.MethodPost && r.URL.Query().Has("uploadId")
			if isCompletion && isAborted {
				clear(s3.Uploads)
			}
			resp, err := s3.send(r)
			if isCompletion && resp.StatusCode == http.StatusOK {
				return nil, errCut
			}
			return resp, err
		}))
		_, err := d.tryAdd(strings.Repeat("x", minPartSize+1))
		wantError(t, err, "NoSuchUpload")
		isAborted = false
		must(d.tryAdd(strings.Repeat("y", minPartSize+1)))
		wantRestorable(t, d.store)
	})
}

func TestAnUploadWithoutAnIDIsBegunAgain(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		var starts atomic.Int32
		d := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if r.Method == http.MethodPost && r.URL.Query().Has("uploads") && starts.Add(1) == 1 {
				return refuse(http.StatusOK, "InternalError")
			}
			return s3.send(r)
		}))
		must(d.tryAdd(strings.Repeat("x", minPartSize+1)))
		if n := starts.Load(); n != 2 {
			t.Errorf("the upload was begun %d times, want 2", n)
		}
		wantRestorable(t, d.store)
	})
}

func TestTheRequestForTheRegionIsRepeated(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		t.Setenv("AWS_REGION", "")
		attempts := 0
		lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if !r.URL.Query().Has("location") {
				return s3.send(r)
			}
			attempts++
			if attempts < 4 {
				return nil, errCut
			}
			return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader("<LocationConstraint/>"))}, nil
		}))
	})
}

func TestBucketErrorsNameTheirRemedy(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		console := func(r *http.Request) (*http.Response, error) {
			w := httptest.NewRecorder()
			http.ServeContent(w, r, "", time.Now(), strings.NewReader("<!doctype html><html lang=en></html>"))
			return w.Result(), nil
		}
		refuseWrites := func(status int, code string) transportFunc {
			return func(r *http.Request) (*http.Response, error) {
				if r.Method == http.MethodPut {
					return refuse(status, code)
				}
				return s3.send(r)
			}
		}
		for _, c := range []struct {
			region string
			send   transportFunc
			want   string
		}{
			{"", console, "not its web console"},
			{"test", console, "not its web console"},
			{"test", refuseWrites(http.StatusInternalServerError, "InternalError"), "whether the bucket or its disks are full"},
			{"test", refuseWrites(http.StatusForbidden, "QuotaExceeded"), "a lower --keep"},
			{"test", func(*http.Request) (*http.Response, error) { return nil, context.Canceled }, "canceled; repeat the command"},
		} {
			t.Setenv("AWS_REGION", c.region)
			_, err := LockDirectory(t.Context(), openBucket("", c.send), "mesh")
			wantError(t, err, c.want)
		}
	})
}

// TestNoCommitAfterTheLeaseExpired cuts a command off during its commit, until the next has deleted its metadata.
func TestNoCommitAfterTheLeaseExpired(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		cut := make(chan struct{})
		var isCut atomic.Bool
		startCut := sync.OnceFunc(func() {
			isCut.Store(true)
			close(cut)
		})
		first := lockTestDirectory(t, openBucket("", func(r *http.Request) (*http.Response, error) {
			if strings.HasSuffix(r.URL.Path, infoFile) {
				startCut()
			}
			if isCut.Load() {
				<-r.Context().Done()
				return nil, r.Context().Err()
			}
			return s3.send(r)
		}))
		failure := make(chan error)
		go func() {
			_, err := first.tryAdd("a")
			failure <- err
		}()
		<-cut
		second := lockTestDirectory(t, openBucket("", s3.send))
		added := must(second.tryAdd("b"))
		isCut.Store(false)
		wantError(t, <-failure, "the lock")
		second.wantSnapshots(added)
	})
}

func TestRenewalsLetASlowChangeFinish(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		lease := lockTestDirectory(t, openBucket("", s3.send)).lock.(*bucketLease)
		must(0, lease.runWhileHeld(t.Context(), func(ctx context.Context) error {
			time.Sleep(3 * leaseTTL)
			return ctx.Err()
		}))
	})
}
