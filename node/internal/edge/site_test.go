package edge

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/cost"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

const (
	patience   = time.Minute
	testSecond = 10 * time.Millisecond
	blobCost   = 100 << 20 // bytes that each blob counts against the budget, far above the cost of polls
)

// testSite is a Site with a fake centre, which is also its copier and its mirror.
type testSite struct {
	*testMesh
	site   *Site
	stop   func()
	second time.Duration // SiteConfig.Second
	server *httptest.Server

	images     sync.Map // testImage by digest: what the centre has
	received   atomic.Int64
	unsampled  atomic.Int64 // bytes that only the kernel knows
	isOffline  atomic.Bool
	localAhead atomic.Int64 // of the site's clock, as a time.Duration

	mu         sync.Mutex // guards the fields below
	list       sitelist.List
	secretHash string // "" if the centre does not know the site
	removedAt  string // the centre that has removed the site
	enrolments []sitelist.EnrolRequest
	reports    []sitelist.Report
	waits      []time.Duration
	intercept  func(http.ResponseWriter, *http.Request) (isHandled bool)
}

func newTestSite(t *testing.T) *testSite {
	s := &testSite{testMesh: newTestMesh(t), second: testSecond}
	s.list = s.newList()
	s.server = simnet.Of(t).NewServer(s)
	s.server.EnableHTTP2, s.server.Config.ErrorLog = true, log.New(io.Discard, "", 0)
	s.server.StartTLS()
	t.Cleanup(s.server.Close)
	t.Cleanup(func() { s.stop() })
	return s
}

func (s *testSite) start() {
	s.site = NewSite(SiteConfig{
		Meter:   &cost.Meter{},
		Network: network.New(simnet.Of(s.t)),
		URL:     s.server.URL, Name: "shop-1", CA: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.server.Certificate().Raw}),
		ReadToken: func() (string, error) { return "token", nil },
		NodeID:    testNodeID, NodeName: "n1", MeshID: func() string { return "site" }, Alive: func() []string { return nil },
		CheckWritable: s.catalog.Writable, Settings: api.Settings(s.catalog),
		Seal: func(_, text string) ([]byte, error) { return []byte("sealed " + text), nil },
		Unseal: func(_ string, sealed []byte) (string, bool, error) {
			if text, ok := strings.CutPrefix(string(sealed), "sealed "); ok {
				return text, true, nil
			}
			return "", false, io.EOF
		},
		Applier: s.Applier, Mirror: s, Disk: func() Disk { return Disk{} }, Log: s.cfg.Log,
		MeasureCache: func(context.Context) int64 { return 0 }, KeepPartials: func(map[digest.Digest]bool) {},
		Logbook: LogbookConfig{TakeTraffic: func() mirror.CentreTraffic {
			return mirror.CentreTraffic{Pins: s.received.Add(s.unsampled.Swap(0))}
		}},
		DropStarvedPartial: func() bool { return false },
		NewCopier:          func(limits mirror.ListLimits) (CentreCopier, error) { return &fakeCopier{s: s, limits: limits}, nil },
		Now:                func() time.Time { return s.now().Add(time.Duration(s.localAhead.Load())) }, Second: s.second,
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { s.site.Run(ctx) })
	s.stop = func() {
		cancel()
		running.Wait()
	}
}

func (s *testSite) FollowCentre(context.Context, mirror.Centre) error { return nil }
func (s *testSite) HasCentre() (has, isOffline bool)                  { return true, s.isOffline.Load() }
func (s *testSite) ReceivedFromCentre() int64                         { return s.received.Load() }

func (s *testSite) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *testSite) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Date", s.now().Format(http.TimeFormat))
	refuse := func(status int) { http.Error(w, `{"errors":[{"message":"refused"}]}`, status) }
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.intercept != nil && s.intercept(w, r) {
		return
	}
	if r.URL.Path == sitelist.EnrolPath {
		var request sitelist.EnrolRequest
		_ = json.NewDecoder(r.Body).Decode(&request)
		s.enrolments = append(s.enrolments, request)
		if s.removedAt == s.list.Centre {
			refuse(http.StatusForbidden)
			return
		}
		s.secretHash = request.SecretHash
		if len(s.enrolments) == 1 {
			panic(http.ErrAbortHandler) // the first answer is lost
		}
		_ = json.NewEncoder(w).Encode(sitelist.EnrolResponse{Name: request.Name, Centre: s.list.Centre})
		return
	}
	username, password, _ := r.BasicAuth()
	_, secret, _ := sitelist.ParseCredentials(username, password)
	wait, _ := time.ParseDuration(r.FormValue(sitelist.WaitParameter))
	s.waits = append(s.waits, wait)
	for end := time.Now().Add(wait); s.secretHash != "" && s.list.Hash == r.FormValue(sitelist.HaveParameter) && time.Now().Before(end) && r.Context().Err() == nil; s.mu.Lock() {
		s.mu.Unlock()
		time.Sleep(testSecond)
	}
	var report sitelist.Report
	switch {
	case sitelist.HashSecret(secret) != s.secretHash:
		refuse(http.StatusUnauthorized)
	case r.URL.Path == sitelist.ReportPath:
		body, err := io.ReadAll(r.Body)
		if err != nil { // the site has stopped while it was sending
			return
		}
		if json.Unmarshal(body, &report) != nil || report.Check() != nil {
			s.t.Errorf("invalid report: %+v", report)
		}
		s.reports = append(s.reports, report)
		w.WriteHeader(http.StatusNoContent)
	case s.list.Hash == r.FormValue(sitelist.HaveParameter):
		w.WriteHeader(http.StatusNoContent)
	default:
		_ = json.NewEncoder(w).Encode(s.list)
	}
}

// fakeCopier copies one blob at a time.
type fakeCopier struct {
	s      *testSite
	limits mirror.ListLimits
	mu     sync.Mutex
}

func (*fakeCopier) Close() {}

func (*fakeCopier) KeepOnly(map[digest.Digest]bool) {}

func (c *fakeCopier) CopyBlobForRecall(ctx context.Context, repo string, b oci.Descriptor) error {
	return c.CopyBlob(ctx, repo, b)
}

func (*fakeCopier) Referrers(context.Context, string, digest.Digest) ([]oci.Descriptor, error) {
	return nil, nil
}

func (c *fakeCopier) Diff(ctx context.Context, repo string, root digest.Digest, platforms []v1.Platform) (mirror.ListedDiff, error) {
	image, ok := c.s.images.Load(root)
	if !ok {
		return mirror.ListedDiff{}, oci.ErrManifestUnknown
	}
	if err := c.s.storeManifest(ctx, repo, image.(testImage)); err != nil {
		return mirror.ListedDiff{}, err
	}
	return c.s.cfg.Mesh.Diff(ctx, repo, root, platforms)
}

func (c *fakeCopier) CopyBlob(ctx context.Context, repo string, b oci.Descriptor) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, isStored := c.s.blobs.Load(b.Digest); !isStored {
		if err := c.limits.Allow(); err != nil {
			return err
		}
		c.s.blobs.Store(b.Digest, nil)
		c.s.received.Add(blobCost)
	}
	return c.s.cfg.Mesh.CopyBlob(ctx, repo, b)
}

// publish makes image the centre's app:v. change edits the list, which keeps its centre and settings.
func (s *testSite) publish(image testImage, change func(*sitelist.List)) {
	s.images.Store(image.Digest, image)
	s.locked(func() {
		list := s.newList(image.as("app:v"))
		list.Centre, list.Settings = s.list.Centre, s.list.Settings
		if change != nil {
			change(&list)
		}
		list.Hash = list.ComputeHash()
		s.list = list
	})
}

func (s *testSite) await(what string, isTrue func() bool) {
	s.t.Helper()
	for end := time.Now().Add(patience); !isTrue(); time.Sleep(testSecond) {
		if time.Now().After(end) {
			status, _ := s.site.LocalStatus()
			s.t.Fatalf("timed out: %s; status %+v", what, status)
		}
	}
}

// awaitState waits for a state whose problem contains text.
func (s *testSite) awaitState(state, text string) (status admin.EdgeStatus) {
	s.t.Helper()
	s.await(state+" "+text, func() bool {
		status, _ = s.site.LocalStatus()
		return status.State == state && strings.Contains(status.Problem, text)
	})
	return status
}

// awaitReport waits until the centre's latest report is about its list, and has the reason, or is
// complete for "".
func (s *testSite) awaitReport(reason sitelist.Reason) {
	s.t.Helper()
	s.await("a report with the reason "+string(reason), func() (isThere bool) {
		s.locked(func() {
			if n := len(s.reports); n > 0 {
				last := s.reports[n-1]
				isThere = last.Current == s.list.Hash && last.Reason == reason && (last.Complete == last.Current) == (reason == "")
			}
		})
		return isThere
	})
}

func TestAListedTagThatAClientRemovesReturns(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newTestSite(t)
		image := newImage("v1")
		s.publish(image, nil)
		s.start()
		s.awaitReport("")
		began := time.Now()
		if _, err := s.catalog.DeleteTag(t.Context(), "app", "v"); err != nil {
			t.Fatal(err)
		}
		s.await("the tag", func() bool {
			d, _ := s.readTag(sitelist.Name{Repo: "app", Tag: "v"})
			return d == image.Digest
		})
		if hour := recheckInterval / time.Second * testSecond; time.Since(began) > hour*9/10 {
			t.Error("the tag returned only with the hourly pass")
		}
	})
}

func TestRevocationAndRestoreOfTheCentre(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newTestSite(t)
		v1, v2 := newImage("v1"), newImage("v2")
		s.publish(v2, nil)
		s.start()
		s.awaitReport("")
		s.locked(func() {
			if len(s.enrolments) != 2 || s.enrolments[0] != s.enrolments[1] {
				t.Errorf("after a lost answer, the site sent %+v", s.enrolments)
			}
			s.secretHash, s.removedAt = "", s.list.Centre
		})
		s.awaitState(admin.EdgeRevoked, "flotilla edge add shop-1 --allow PATTERN at the centre, with --replace")
		s.await("further enrolments", func() (isTrue bool) {
			s.locked(func() { isTrue = len(s.enrolments) > 3 })
			return isTrue
		})
		s.awaitState(admin.EdgeRevoked, "")
		s.expectTag("app:v", v2)

		s.publish(v1, func(l *sitelist.List) { l.Centre, l.Index = "centre/2", 1 })
		s.awaitReport(sitelist.ReasonHeld)
		s.stop()
		s.start()
		s.awaitState(admin.EdgeHeld, "flotilla edge resume")
		s.expectTag("app:v", v2)
		s.publish(v1, func(l *sitelist.List) { l.Settings.Resume.Centre = l.Centre })
		s.awaitReport("")
		s.expectTag("app:v", v1)

		s.publish(v2, func(l *sitelist.List) { l.Index = 1 })
		s.awaitState(admin.EdgeFailing, "sends revision 1")
		s.expectTag("app:v", v1)
		s.publish(newImage("v3"), func(l *sitelist.List) { l.Images[0].Digest = digest.FromString("absent") })
		s.awaitReport(sitelist.ReasonMissingAtCentre)
		s.expectTag("app:v", v1)
	})
}

func TestWindowsAndBudgetsUseTheCentresClock(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newTestSite(t)
		v1, v2 := newImage("v1"), newImage("v2", "a", "b")
		s.localAhead.Store(int64(34 * time.Hour)) // by which the window would be open
		s.publish(v1, func(l *sitelist.List) {
			l.Settings = sitelist.Settings{Window: "22:00-06:00", TimeZone: "Europe/Berlin", Budget: 2 * blobCost}
		})
		s.start()
		s.awaitReport(sitelist.ReasonWindow)
		if warnings := s.site.Warnings(t.Context()); s.received.Load() > 0 || len(warnings) != 1 || !strings.Contains(warnings[0], "34h") {
			t.Fatalf("received %d bytes; warnings %q", s.received.Load(), warnings)
		}
		s.advance(9*time.Hour + startSpread)
		s.awaitReport("")

		s.publish(v2, nil)
		s.awaitReport(sitelist.ReasonBudget)
		s.stop()
		s.start()
		if status := s.awaitState(admin.EdgeWaiting, "budget"); s.received.Load() != 2*blobCost || status.Report.MissingBytes != 2*layerSize {
			t.Fatalf("after a restart: received %d bytes; status %+v", s.received.Load(), status)
		}
		s.expectTag("app:v", v1)
		s.advance(2 * time.Hour)
		s.awaitReport("")
		s.expectTag("app:v", v2)

		s.advance(12 * time.Hour)
		s.publish(v1, nil) // a rollback needs no bytes, and so no window
		s.awaitReport("")
		s.expectTag("app:v", v1)

		s.isOffline.Store(true) // clients may now push, and their tags must stay
		s.publish(v2, nil)
		s.awaitState(admin.EdgeFailing, "offline")
		s.expectTag("app:v", v1)
	})
}

func TestPollsAdaptToWhatIsInTheWay(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		s := newTestSite(t)
		s.start()
		s.awaitReport("")
		answer := func(status int, body string, maxWait time.Duration) {
			s.locked(func() {
				s.waits = nil
				s.intercept = func(w http.ResponseWriter, r *http.Request) bool {
					if wait, _ := time.ParseDuration(r.FormValue(sitelist.WaitParameter)); wait <= maxWait {
						return false
					}
					http.Error(w, body, status)
					return true
				}
			})
		}
		answer(http.StatusGatewayTimeout, "", 20*testSecond)
		s.await("a quarter of the wait", func() (isTrue bool) {
			s.locked(func() { isTrue = slices.Contains(s.waits, s.site.scale(sitelist.DefaultWait/4)) })
			return isTrue
		})
		answer(http.StatusUnauthorized, "log in to the proxy", -1)
		s.awaitState(admin.EdgeDisconnected, "status 401")
		answer(http.StatusOK, "<html>welcome to our network", -1)
		s.awaitState(admin.EdgeFailing, "not valid JSON")
		answer(0, "", time.Hour)
		s.awaitState(admin.EdgeComplete, "")
	})
}

func TestAClockThatFailsTLSIsNamed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		server := simnet.Of(t).NewServer(http.NotFoundHandler())
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		server.StartTLS()
		defer server.Close()
		wrong := func() time.Time { return time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC) }
		c := newCentreClient(network.New(simnet.Of(t)), server.URL, nil, &centreClock{local: wrong})
		if _, err := c.poll(t.Context(), credentials{}, "", "", "", 0); !strings.Contains(fmt.Sprint(err), "--edge-ca") {
			t.Errorf("an unknown authority: %v", err)
		}
		c = newCentreClient(network.New(simnet.Of(t)), server.URL, nil, &centreClock{local: wrong})
		config := &tls.Config{RootCAs: x509.NewCertPool(), Time: wrong}
		config.RootCAs.AddCert(server.Certificate())
		c.connections.own.Load().transport.TLSClientConfig = config
		if _, err := c.poll(t.Context(), credentials{}, "", "", "", 0); !strings.Contains(fmt.Sprint(err), "clock shows 2100-01-01") {
			t.Errorf("a wrong clock: %v", err)
		}
	})
}

func TestCentreWithoutTLSIsNamed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		server := simnet.Of(t).NewServer(http.NotFoundHandler())
		server.Start()
		defer server.Close()
		url := strings.Replace(server.URL, "http:", "https:", 1)
		c := newCentreClient(network.New(simnet.Of(t)), url, nil, &centreClock{local: time.Now})
		if _, err := c.poll(t.Context(), credentials{}, "", "", "", 0); !strings.Contains(fmt.Sprint(err), "has TLS turned on") {
			t.Errorf("a poll over HTTPS: %v", err)
		}
	})
}

func TestWindowsFollowSummerTimeAndSpreadTheirStarts(t *testing.T) {
	limits := sitelist.Settings{Window: "02:30-04:00", TimeZone: "Europe/Berlin"}
	firstMinutes := map[int]bool{}
	for site := range 50 {
		s := newSchedule(limits, fmt.Sprint("shop-", site))
		for day, want := range map[int]int{30: 90, 31: 60} { // on 31 March 2030, 02:00 to 03:00 does not exist
			open := 0
			for minute := range 5 * 60 {
				if s.checkOpen(time.Date(2030, 3, day, 0, minute, 0, 0, time.UTC), 0) != nil {
					continue
				}
				open++
				if open == 1 && day == 30 {
					firstMinutes[minute] = true
				}
			}
			if open > want || open < want-10 {
				t.Fatalf("%s is open for %d minutes on day %d, want up to 10 less than %d", s.siteName, open, day, want)
			}
		}
	}
	if len(firstMinutes) < 8 {
		t.Errorf("the sites start only in the minutes %v", firstMinutes)
	}
}

func TestRetriesAreJitteredAndBounded(t *testing.T) {
	var b retryDelays
	seen := map[time.Duration]bool{}
	for range 100 {
		delay := b.next(maxRetryDelay)
		seen[delay] = true
		if delay < firstRetryDelay/2 || delay > maxRetryDelay {
			t.Fatalf("a delay of %s", delay)
		}
	}
	if len(seen) < 90 {
		t.Errorf("only %d different delays", len(seen))
	}
}
