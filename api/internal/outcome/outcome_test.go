package outcome

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// clients sends requests to a Recorder.
type clients struct{ *Recorder }

func newClients() clients {
	return clients{NewRecorder(30*time.Second, func(digest string) bool { return digest == "arriving" })}
}

func (c clients) begin(request Request) *Attempt {
	a := new(Attempt)
	c.Begin(a, request, time.Now())
	return a
}

// send makes n requests for each reference. In a reference, # stands for the number of the request.
func (c clients) send(step Step, n int, references []string, end func(*Attempt)) {
	for i := range n {
		for _, reference := range references {
			a := c.begin(Request{Step: step, Reference: strings.ReplaceAll(reference, "#", fmt.Sprint(i)), IsAuxiliary: reference == "login"})
			end(a)
			a.Release()
		}
	}
}

func (c clients) succeed(step Step, n int, references ...string) {
	c.send(step, n, references, func(a *Attempt) { a.Succeed(time.Now()) })
}

func (c clients) fail(step Step, n int, references ...string) {
	c.send(step, n, references, func(a *Attempt) { a.Fail("broken", 0) })
}

func (c clients) abandon(silence time.Duration, n int, reference string) {
	c.send(PullBlob, n, []string{reference}, func(a *Attempt) { a.Abandon(silence) })
}

type verdictCase struct {
	name string
	want string // the start of the reason; empty if nothing is reported
	run  func(c clients)
}

func checkVerdicts(t *testing.T, cases []verdictCase) {
	t.Parallel()
	for _, row := range cases {
		synctest.Test(t, func(t *testing.T) {
			c := newClients()
			// Two subjects may share a place, which depends on the seed.
			for c.sharePlace("a", "b", "config", "layer", "bad") {
				c = newClients()
			}
			row.run(c)
			if got := c.ExplainFailingPushes() + c.ExplainFailingPulls(); !strings.HasPrefix(got, row.want) || (got == "") != (row.want == "") {
				t.Errorf("%s: %q, want %q", row.name, got, row.want)
			}
		})
	}
}

func (c clients) sharePlace(references ...string) bool {
	places := map[uint64]bool{}
	for _, reference := range references {
		a := Attempt{recorder: c.Recorder, request: Request{Reference: reference}}
		places[a.subject()%maxGoodSubjects] = true
	}
	return len(places) < len(references)
}

func TestFailuresThatPrevail(t *testing.T) {
	checkVerdicts(t, []verdictCase{
		{"one push that is retried", "broken", func(c clients) { c.fail(PushBlob, 3, "a") }},
		{"uploads work, manifests fail", "broken", func(c clients) { c.succeed(PushBlob, 100, "#"); c.fail(PushManifest, 3, "a") }},
		{"manifests work, blobs fail", "broken", func(c clients) { c.succeed(PullManifest, 100, "#"); c.fail(PullBlob, 2, "a", "b") }},
		{"logins work", "broken", func(c clients) { c.succeed(PullManifest, 100, "login"); c.fail(PullManifest, 3, "a") }},
		{"the layer of the only image", "broken", func(c clients) {
			c.succeed(PullManifest, 50, "a")
			c.fail(PullBlob, 50, "layer")
			c.succeed(PullBlob, 50, "config")
		}},
		{"two of three", "broken", func(c clients) { c.fail(PullManifest, 1000, "bad#"); c.succeed(PullManifest, 500, "#") }},
		{"after much success, and the clients stop", "broken", func(c clients) {
			c.succeed(PushBlob, 1000, "#")
			c.fail(PushBlob, 3, "a")
			time.Sleep(41 * time.Second)
		}},
		{"rare clients", "broken", func(c clients) {
			for range 3 {
				time.Sleep(time.Minute)
				c.fail(PushBlob, 1, "a")
			}
		}},
		{"a hang", "a request has made no progress for 41s", func(c clients) {
			c.succeed(PushManifest, 1000, "#")
			c.begin(Request{Step: PushManifest})
			time.Sleep(41 * time.Second)
		}},
		{"a hang that its client has ended", "a client gave up after 40s", func(c clients) { c.abandon(40*time.Second, 1, "a") }},
		{"clients with timeouts", "a client gave up after 10s", func(c clients) { c.abandon(10*time.Second, 3, "a") }},
	})
}

func TestFailuresThatDoNotPrevail(t *testing.T) {
	checkVerdicts(t, []verdictCase{
		{"two failures", "", func(c clients) { c.fail(PushBlob, 1, "a", "b") }},
		{"a retry succeeds", "", func(c clients) { c.fail(PushBlob, 9, "a", "b"); c.succeed(PushBlob, 1, "a", "b") }},
		{"failures expire", "", func(c clients) { c.fail(PushBlob, 9, "#"); time.Sleep(90 * time.Second) }},
		{"an old series is not continued", "", func(c clients) { c.fail(PushBlob, 9, "a"); time.Sleep(time.Hour); c.fail(PushBlob, 1, "a") }},
		{"another push succeeds", "", func(c clients) { c.fail(PushBlob, 9, "#"); c.succeed(PushBlob, 1, "a"); time.Sleep(30 * time.Second) }},
		{"a bad tag is retried in a loop", "", func(c clients) { c.succeed(PullManifest, 1, "a"); c.fail(PullManifest, 9999, "bad") }},
		{"a bad blob is retried in a loop", "", func(c clients) { c.succeed(PullBlob, 1, "config", "layer"); c.fail(PullBlob, 9999, "bad") }},
		{"a bad blob among manifests", "", func(c clients) { c.succeed(PullManifest, 20, "#"); c.fail(PullBlob, 99, "bad") }},
		{"bad tags beside a popular one", "", func(c clients) { c.succeed(PullManifest, 99, "a"); c.fail(PullManifest, 9, "bad#") }},
		{"a bad tag was retried among others", "", func(c clients) {
			c.fail(PullManifest, 9, "bad")
			c.succeed(PullManifest, 9, "a")
			c.fail(PullManifest, 9, "bad")
			time.Sleep(45 * time.Second)
		}},
		{"impatient clients", "", func(c clients) { c.abandon(time.Second, 99, "#") }},
		{"a slow client", "", func(c clients) {
			a := c.begin(Request{Step: PushBlob})
			a.BeginClientWait()
			time.Sleep(time.Hour)
			a.EndClientWait()
			time.Sleep(time.Second)
		}},
		{"work that advances", "", func(c clients) {
			a := c.begin(Request{Step: PushBlob})
			time.Sleep(20 * time.Second)
			a.Advance()
			time.Sleep(20 * time.Second)
		}},
		{"a blob on its way", "", func(c clients) {
			c.begin(Request{Step: PullBlob, Reference: "arriving"})
			time.Sleep(time.Hour)
			c.abandon(time.Hour, 9, "arriving")
		}},
	})
}

func TestFailedSubjectsAreBounded(t *testing.T) {
	t.Parallel()
	c := newClients()
	c.fail(PullBlob, 2*maxFailedSubjects, "#")
	if n := len(c.steps[PullBlob].failedSubjects); n != maxFailedSubjects {
		t.Errorf("%d subjects are kept", n)
	}
}

func (c clients) pullManifest(a *Attempt, now time.Time) {
	c.Begin(a, Request{Step: PullManifest, Repository: "library/app", Reference: "v1"}, now)
	a.Succeed(now)
	a.Release()
}

func TestSuccessTakesNoLockAndNoMemory(t *testing.T) {
	c := newClients()
	c.fail(PullManifest, 9, "bad")
	c.steps[PullManifest].mu.Lock()
	a := new(Attempt)
	if n := testing.AllocsPerRun(100, func() { c.pullManifest(a, time.Now()) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func BenchmarkSuccess(b *testing.B) {
	c := newClients()
	now := time.Now()
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for a := new(Attempt); pb.Next(); {
			c.pullManifest(a, now)
		}
	})
}

func TestDescribeError(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		message string
		err     error
		want    string
	}{
		{"unavailable", &fs.PathError{Op: "read", Path: "/data/x", Err: syscall.EPERM}, "unavailable (read: " + syscall.EPERM.Error() + ")"},
		{"unavailable", errors.New("a cause that names team/plans"), "unavailable"},
		{"no sha256:0123456789abcdef in other/repo: try again", nil, "no [name] in [name]: try again"},
		{`it said "plans:v9 is not for ann@example.org, or team".`, nil, `it said "[name] is not for [name], or [name]".`},
		{"only 1 of 2 copies were written", nil, "only 1 of 2 copies were written"},
	} {
		if got := DescribeError(row.message, row.err, "team/plans", "v9", "ann@example.org", ""); got != row.want {
			t.Errorf("%q, want %q", got, row.want)
		}
	}
}
