package scan

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/scanresult"
)

const fakeScanTime = 300 * time.Millisecond

// watchedMesh runs a watcher in simulated time. The test holds mu except while it lets time pass.
type watchedMesh struct {
	*fakeMesh
	fakeDriver
	mu       sync.Mutex
	images   []string
	scanned  []string
	updates  int
	logins   int
	outage   error // of all requests and scans
	isSilent bool
	stop     func() error
}

func runWatched(t *testing.T, test func(*watchedMesh)) {
	synctest.Test(t, func(t *testing.T) {
		m := &watchedMesh{fakeMesh: newFakeMesh(t)}
		m.mu.Lock()
		defer func() { _ = m.stop() }()
		test(m)
	})
}

func (m *watchedMesh) start(changes ...func(*job)) {
	w := &watcher{job: m.newJob(m), printSummary: func() error { return nil }, reloadLogin: m.countLogin}
	w.client = client.New(client.Config{Server: "https://mesh.test", HTTPClient: m})
	for _, change := range changes {
		change(w.job)
	}
	ctx, cancel := context.WithCancel(m.t.Context())
	done := make(chan error, 1)
	go func() { done <- w.watch(ctx) }()
	m.stop = sync.OnceValue(func() error {
		m.mu.Unlock()
		defer m.mu.Lock()
		cancel()
		return <-done
	})
	m.pass(time.Second)
}

func (m *watchedMesh) pass(d time.Duration) {
	m.mu.Unlock()
	defer m.mu.Lock()
	time.Sleep(d)
	synctest.Wait()
}

func (m *watchedMesh) countLogin() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.logins++
	return nil
}

func (m *watchedMesh) Do(r *http.Request) (*http.Response, error) {
	m.mu.Lock()
	if m.isSilent {
		m.mu.Unlock()
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	defer m.mu.Unlock()
	if m.outage != nil {
		return nil, m.outage
	}
	return m.fakeMesh.Do(r)
}

func (m *watchedMesh) readVersion(ctx context.Context) (version, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.updates++
	return m.fakeDriver.readVersion(ctx)
}

func (m *watchedMesh) scanImage(ctx context.Context, image string) (report, error) {
	time.Sleep(fakeScanTime)
	m.mu.Lock()
	defer m.mu.Unlock()
	name, _, _ := strings.Cut(strings.TrimPrefix(image, "mesh.test/"), "@")
	m.scanned = append(m.scanned, name)
	if m.outage != nil || name == "broken" || digest.FromString(name) == m.blocked {
		return report{}, errors.New("cannot pull")
	}
	return m.fakeDriver.scanImage(ctx, image)
}

func (m *watchedMesh) pushByDigest(name string) {
	m.images = append(m.images, name)
	m.use(m.images...)
}

func (m *watchedMesh) push(name string) {
	m.pushByDigest(name)
	m.recordChange(name)
}

func (m *watchedMesh) pushMany(count int, interval time.Duration) {
	for range count {
		m.push(fmt.Sprint("image-", len(m.images)))
		m.pass(interval)
	}
}

func (m *watchedMesh) wantScanned(names ...string) {
	m.t.Helper()
	images := m.readImages()
	for _, name := range names {
		if i := images[name]; i.ScannedAt.IsZero() || i.State() != scanresult.Scanned {
			m.t.Fatalf("%s: %+v", name, i)
		}
	}
}

func (m *watchedMesh) countScans(name string) int {
	return len(slices.DeleteFunc(slices.Clone(m.scanned), func(s string) bool { return s != name }))
}

func (m *fakeMesh) wantCount(what string, got, want int) {
	m.t.Helper()
	if got != want {
		m.t.Fatalf("%s: got %d, want %d", what, got, want)
	}
}

// TestRunWithoutChangesSavesNothing includes the images that each run attempts again. A save would start the next run
// through a webhook.
func TestRunWithoutChangesSavesNothing(t *testing.T) {
	for name, d := range map[string]fakeDriver{
		"skipped":            {},
		"undated database":   {database: time.Time{}.Unix()},
		"failed and blocked": {onScan: func(string, *report) error { return errors.New(time.Now().String()) }},
	} {
		synctest.Test(t, func(t *testing.T) {
			m := newFakeMesh(t, "a", "b")
			m.blocked = digest.FromString("b")
			for _, saves := range []int{1, 1, 2} {
				m.mustScan(d)
				m.wantCount(name, len(m.history), saves)
				time.Sleep(unchangedTTL)
			}
			m.list.Result = "" // another account has set the tag
			m.mustScan(d)
			m.wantCount(name, len(m.history), 3)
		})
	}
}

func TestIdleWatcherSavesHourly(t *testing.T) {
	runWatched(t, func(m *watchedMesh) {
		m.push("a")
		m.start()
		m.pass(3*time.Hour + time.Minute)
		m.wantCount("saves", len(m.history), 4)
		m.wantCount("updates", m.updates, 4)
		m.wantCount("scans", len(m.scanned), 1)
	})
}

func TestWatcherBoundsItsSaves(t *testing.T) {
	runWatched(t, func(m *watchedMesh) {
		m.start()
		m.pushMany(100, 600*time.Millisecond)
		if saves := len(m.history); saves < 5 || saves > 7 {
			m.t.Errorf("%d saves in a minute", saves)
		}
		m.pass(15 * time.Second)
		m.wantScanned(m.images...)
		m.wantCount("scans", len(m.scanned), 100)
		m.wantCount("updates", m.updates, 1)
		m.wantCount("seconds after 3 MB", int(computeSaveDelay(3e6).Seconds()), 270)
	})
}

func TestPushOvertakesBacklog(t *testing.T) {
	for _, cause := range []string{"first run", "database", "rescan", "reset"} {
		runWatched(t, func(m *watchedMesh) {
			m.pushMany(100, 0)
			if cause != "first run" {
				m.mustScan(m.fakeDriver)
			}
			if cause == "database" {
				m.database++
			}
			m.start(func(j *job) { j.rescan, j.reset = cause == "rescan", cause == "reset" })
			m.push("urgent")
			m.pass(2 * fakeScanTime)
			m.wantScanned("urgent")
			m.pushMany(20, fakeScanTime/2)
			m.pass(3 * time.Minute)
			m.wantScanned(m.images...)
			m.wantCount(cause, len(m.scanned), len(m.images))
		})
	}
}

func TestWatcherRetriesHourly(t *testing.T) {
	runWatched(t, func(m *watchedMesh) {
		m.push("blocked")
		m.push("broken")
		m.blocked = digest.FromString("blocked")
		m.start()
		for hour := range 2 {
			m.pushMany(10, 5*time.Minute)
			m.wantCount("blocked", m.countScans("blocked"), hour+1)
			m.wantCount("broken", m.countScans("broken"), hour+2)
		}
	})
}

func TestWatcherFindsImagesWithoutNewChange(t *testing.T) {
	runWatched(t, func(m *watchedMesh) {
		m.start()
		m.recordChange("mirrored")
		m.pass(30 * time.Second)
		m.pushByDigest("mirrored")
		m.pass(followUpDelay)
		m.wantScanned("mirrored")

		m.pushByDigest("untagged")
		m.pass(refreshInterval / 2)
		m.wantCount("early scans", m.countScans("untagged"), 0)
		m.pass(refreshInterval / 2)
		m.wantScanned("untagged")

		m.pushByDigest("restored")
		m.changes = []admin.TagChange{{Number: 1, Repository: "scans"}}
		m.history = nil
		m.list.Result = ""
		m.pass(15 * time.Second)
		m.wantScanned(m.images...)
	})
}

func TestWatcherOutlastsOutages(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: errors.New("connection refused")}
	unauthorized := &client.Error{StatusCode: http.StatusUnauthorized, Message: "wrong password"}
	runWatched(t, func(m *watchedMesh) {
		m.outage = refused
		m.start()
		m.outage = nil
		for _, outage := range []error{refused, nil, unauthorized} {
			m.pushMany(20, 0)
			m.pass(pollInterval + time.Second)
			m.outage = outage
			m.isSilent = outage == nil
			m.pass(5 * time.Minute)
			m.outage = nil
			m.isSilent = false
			m.pass(3 * time.Minute)
			m.wantScanned(m.images...)
			if (m.logins > 0) != errors.Is(outage, unauthorized) {
				m.t.Errorf("%d logins after %v", m.logins, outage)
			}
		}
		wantError(m.t, m.stop(), "<nil>")
		m.outage = unauthorized
		m.start()
		wantError(m.t, m.stop(), "wrong password")
	})
}

func TestWatcherSavesWhenStopped(t *testing.T) {
	runWatched(t, func(m *watchedMesh) {
		m.start()
		m.push("a")
		m.pass(pollInterval)
		m.wantImages("")
		wantError(m.t, m.stop(), "<nil>")
		m.wantScanned("a")
		m.push("b")
		m.start()
		m.wantScanned("a", "b")
		m.wantCount("scans", len(m.scanned), 2)
	})
}
