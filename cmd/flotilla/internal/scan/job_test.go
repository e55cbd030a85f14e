package scan

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
)

func (m *fakeMesh) wantImages(want string) {
	m.t.Helper()
	if got := strings.Join(slices.Sorted(maps.Keys(m.readImages())), " "); got != want {
		m.t.Fatalf("the result has %q, want %q", got, want)
	}
}

func TestScansEachDigestOnceForEachDatabase(t *testing.T) {
	m := newFakeMesh(t, "a")
	var scanned []string
	record := func(image string, _ *report) error {
		scanned = append(scanned, image)
		return nil
	}
	m.mustScan(fakeDriver{database: 2, onScan: record})
	m.list.Targets = append(m.list.Targets, admin.ScanTarget{Repository: "promoted", Digest: digest.FromString("a")})
	m.mustScan(fakeDriver{database: 2, onScan: record})
	m.mustScan(fakeDriver{database: 1, onScan: record})
	m.wantImages("a promoted")
	m.use("a", "new")
	m.mustScan(fakeDriver{database: 3, onScan: record, updateErr: errors.New("DENIED")})
	name := func(repo string) string { return "mesh.test/" + repo + "@" + digest.FromString(repo).String() }
	if !slices.Equal(scanned, []string{name("a"), name("new"), name("a")}) {
		t.Errorf("scanned %q", scanned)
	}
}

func TestStateOfReport(t *testing.T) {
	for name, row := range map[string]struct {
		report report
		want   scanresult.State
	}{
		"no packages":         {report{}, scanresult.Empty},
		"only an application": {report{hasPackages: true}, scanresult.Scanned},
		"a known release":     {report{hasPackages: true, system: operatingSystem{"alpine", "1", "apk"}}, scanresult.Scanned},
		"an unknown release":  {report{hasPackages: true, system: operatingSystem{"alpine", "2", "apk"}}, scanresult.Empty},
		"no package database": {report{hasPackages: true, system: operatingSystem{"alpine", "1", ""}}, scanresult.Empty},
		"no os-release":       {report{hasPackages: true, system: operatingSystem{packageType: "apk"}}, scanresult.Empty},
	} {
		m := newFakeMesh(t, "a")
		m.mustScan(fakeDriver{onScan: func(_ string, r *report) error {
			*r = row.report
			return nil
		}})
		if got := m.readImages()["a"].State(); got != row.want {
			t.Errorf("%s: got %s, want %s", name, got, row.want)
		}
	}
}

func TestFailureKeepsFindingsAndIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // all attempts have the same time
		m := newFakeMesh(t, "recalled", "private")
		m.mustScan(fakeDriver{database: 1})
		m.blocked = digest.FromString("recalled")
		got := m.mustScan(fakeDriver{database: 2, onScan: func(image string, _ *report) error { return errors.New("\x1b[2J" + image) }})
		if got.Failed != 1 || got.Refused != 1 {
			t.Errorf("summary: %s", got)
		}
		for repo, i := range m.readImages() {
			if i.State() != scanresult.Failed || len(i.Findings) != 1 || i.DatabaseAt.Unix() != 1 || strings.Contains(i.Error, repo) {
				t.Errorf("%s: %+v", repo, i)
			}
		}
		m.mustScan(fakeDriver{database: 1})
		if i := m.readImages()["private"]; i.State() != scanresult.Scanned {
			t.Errorf("after the retry: %+v", i)
		}
	})
}

func TestSavesInLongRunsAndOnInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, "a", "b", "c")
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		steps := []func(){func() { time.Sleep(saveInterval) }, func() { m.wantImages("a") }, interrupt}
		j := m.newJob(fakeDriver{onScan: func(string, *report) error {
			steps[0]()
			steps = steps[1:]
			return ctx.Err()
		}})
		wantError(t, j.run(ctx), "interrupted after 2 of 3")
		m.wantImages("a b")
	})
}

func TestDropsOnlyWhatIsGoneAndRunsNowhere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newFakeMesh(t, "gone", "held", "index", "runs")
		m.mustScan(fakeDriver{})
		for _, name := range []string{"gone", "index", "runs"} {
			delete(m.content, digest.FromString(name))
		}
		m.use()
		m.list.Absent = []admin.ScanTarget{{Digest: indexOf("index")}, {Digest: digest.FromString("runs")}}
		m.list.Partial = true
		m.mustScan(fakeDriver{})
		m.wantImages("gone held index runs")
		m.list.Partial = false
		m.mustScan(fakeDriver{})
		m.wantImages("held index runs")

		m.list.Partial = true
		m.list.Absent = m.list.Absent[1:]
		time.Sleep(unconfirmedTTL)
		m.mustScan(fakeDriver{})
		m.wantImages("held runs")
	})
}

// TestOverlappingRunsLoseNothing puts a second run before each request of a first one. The first then finishes,
// or is killed after that request.
func TestOverlappingRunsLoseNothing(t *testing.T) {
	for _, isKilled := range []bool{false, true} {
		for position := 1; ; position++ {
			if !overlapRuns(t, position, isKilled) {
				break
			}
		}
	}
}

func overlapRuns(t *testing.T, position int, isKilled bool) (hasOverlapped bool) {
	t.Logf("request %d, killed: %t", position, isKilled)
	m := newFakeMesh(t, "earlier")
	m.mustScan(fakeDriver{})
	m.use("first")
	m.onRequest = func() error {
		position--
		if position > 0 {
			return nil
		}
		m.onRequest = nil
		m.use("second")
		m.mustScan(fakeDriver{})
		m.use("first")
		if isKilled {
			m.onRequest = func() error { return errors.New("killed") }
		}
		return nil
	}
	err := m.newJob(fakeDriver{}).run(t.Context())
	if position > 0 {
		return false
	}
	if isKilled {
		m.onRequest = nil
		err = m.newJob(fakeDriver{}).run(t.Context())
	}
	wantError(t, err, "<nil>")
	m.wantImages("earlier first second")
	if slices.ContainsFunc(m.history[1:], func(c admin.TagChange) bool { return m.content[c.Digest] != nil }) {
		t.Fatal("a superseded result remains")
	}
	return true
}

func TestEarlierResults(t *testing.T) {
	m := newFakeMesh(t, "a")
	m.mustScan(fakeDriver{})
	m.list.Result = m.history[0].Digest
	m.history = nil // trimmed
	m.tag("ann", []byte("foreign"))
	m.use("b")
	m.mustScan(fakeDriver{})
	m.wantImages("a b")
	if m.content[digest.FromString("foreign")] == nil {
		t.Error("the manifest of another account was deleted")
	}

	m.tag("scanner", []byte("damaged"))
	j := m.newJob(fakeDriver{})
	wantError(t, j.run(t.Context()), "flotilla scan --reset")
	j.reset = true
	wantError(t, j.run(t.Context()), "<nil>")
	m.mustScan(fakeDriver{})
	m.wantImages("b")
}
