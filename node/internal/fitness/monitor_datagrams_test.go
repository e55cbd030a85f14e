package fitness

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var staleFault = Fault{Stale, "no leader"}

// testMonitor is one Monitor, for whose neighbours the test answers.
type testMonitor struct {
	*Monitor
	t     *testing.T
	fault Fault
	sent  []string // the receiver, a space and the datagram
	log   strings.Builder
}

func newTestMonitor(t *testing.T, neighbours ...string) *testMonitor {
	m := &testMonitor{t: t}
	m.Monitor = New(Config{
		ID:             "self",
		FindFault:      func() Fault { return m.fault },
		ListNeighbours: func() []string { return neighbours },
		Send:           func(id string, datagram []byte) { m.sent = append(m.sent, id+" "+string(datagram)) },
		Log:            slog.New(slog.NewTextHandler(&m.log, nil)),
	})
	return m
}

func (m *testMonitor) sample(fault Fault, times int) {
	m.fault = fault
	for range times {
		m.takeSample()
	}
}

func (m *testMonitor) receiveAnswer(from string, grade Grade) {
	m.Receive(fmt.Appendf(nil, `{"from":%q,"fitness":%d}`, from, grade))
}

func (m *testMonitor) wantCheck(when, wantFault string, wantYielding bool) {
	m.t.Helper()
	if fault, isYielding := m.Check(); fault != wantFault || isYielding != wantYielding {
		m.t.Errorf("%s: the fault is %q; the node yields: %t", when, fault, isYielding)
	}
}

func TestNodeAnswersWithItsWorstRecentGrade(t *testing.T) {
	m := newTestMonitor(t)
	for _, row := range []struct {
		name    string
		grade   Grade
		samples int
		want    Grade
	}{
		{"before the first sample", Fit, 0, Unready},
		{"starting", Unready, windowSamples, Unready},
		{"started", Fit, 1, Fit},
		{"one bad sample", Unusable, 1, Unusable},
		{"recovering", Fit, windowSamples - 1, Unusable},
		{"recovered", Fit, 1, Fit},
		{"stopping", Unready, 1, Unready},
	} {
		m.sample(Fault{Grade: row.grade}, row.samples)
		m.sent = nil
		m.Receive([]byte(`{"from":"b","fitness":30,"question":true}`))
		if want := fmt.Sprintf(`b {"from":"self","fitness":%d}`, row.want); !slices.Equal(m.sent, []string{want}) {
			t.Errorf("%s: sent %q, want %s", row.name, m.sent, want)
		}
	}
}

func TestOnlyAnAnswerWithABetterGradeCounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for datagram, want := range map[string]bool{
			`{"from":"b","fitness":0}`:                 true,
			`{"from":"b","fitness":29,"unknown":1}`:    true,
			`{"from":"b","fitness":30}`:                false,
			`{"from":"b","fitness":256}`:               false,
			`{"from":"b","fitness":0,"question":true}`: false,
			`{"from":"b"}`:                             false,
			``:                                         false,
		} {
			m := newTestMonitor(t)
			m.sample(staleFault, faultSamples)
			m.Receive([]byte(datagram))
			m.wantCheck(datagram, staleFault.Reason, want)
		}
	})
}

func TestAnswerCountsUntilItExpiresOrIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMonitor(t)
		m.sample(staleFault, faultSamples)
		m.receiveAnswer("b", Fit)
		m.receiveAnswer("b", Stale)
		m.wantCheck("the answer is replaced", staleFault.Reason, false)
		m.receiveAnswer("b", Fit)
		m.receiveAnswer("c", Stale)
		time.Sleep(2 * time.Second)
		m.compareWithNeighbours()
		m.wantCheck("the answer is about to expire", staleFault.Reason, true)
		time.Sleep(time.Nanosecond)
		m.wantCheck("the answer has expired", staleFault.Reason, false)
		m.compareWithNeighbours()
		if len(m.answers) > 0 {
			t.Errorf("expired answers are kept: %v", m.answers)
		}
	})
}

func TestNodeAsksFewNeighboursAndTheOneThatItReliesOn(t *testing.T) {
	const question = ` {"from":"self","fitness":30,"question":true}`
	synctest.Test(t, func(t *testing.T) {
		for name, row := range map[string]struct {
			neighbours, better string
			want               int
		}{
			"no neighbour":                {"", "", 0},
			"many neighbours":             {"b c d e f", "", 3},
			"the better one is drawn":     {"b c", "b", 2},
			"the better one is not drawn": {"c d e f", "b", 4},
		} {
			m := newTestMonitor(t, strings.Fields(row.neighbours)...)
			m.sample(staleFault, faultSamples)
			if row.better != "" {
				m.receiveAnswer(row.better, Fit)
			}
			const rounds = 200 // enough for the draws to reach every neighbour
			for range rounds {
				m.compareWithNeighbours()
			}
			if len(m.sent) != rounds*row.want {
				t.Errorf("%s: sent %d questions, want %d", name, len(m.sent), rounds*row.want)
			}
			for id := range strings.FieldsSeq(row.neighbours + " " + row.better) {
				if !slices.Contains(m.sent, id+question) {
					t.Errorf("%s: %s was never asked", name, id)
				}
			}
		}
	})
}

func TestBeginningAndEndOfYieldingAreLoggedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMonitor(t)
		m.sample(staleFault, faultSamples)
		for i, row := range []struct {
			answer Grade
			want   string
		}{{Stale, ""}, {Fit, `answers 503" reason="no leader"`}, {Fit, ""}, {Stale, "may use this node again"}, {Stale, ""}} {
			m.log.Reset()
			m.receiveAnswer("b", row.answer)
			m.compareWithNeighbours()
			if got := m.log.String(); (got == "") != (row.want == "") || !strings.Contains(got, row.want) {
				t.Errorf("comparison %d logged %q, want %q", i, got, row.want)
			}
		}
	})
}

func TestFinishedSampleNeverCountsAsHanging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMonitor(t)
		m.takeSample()
		time.Sleep(time.Minute)
		for range windowSamples {
			m.compareWithNeighbours()
		}
		m.wantCheck("a minute after the sample", "", false)
	})
}

func TestRunComparesWhileASampleHangsAndWaitsForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestMonitor(t, "b")
		m.cfg.Send = func(id string, _ []byte) { m.receiveAnswer(id, Stale) }
		samples := make(chan Fault, 2) // the third sample begins after a second, and hangs
		samples <- Fault{}
		samples <- Fault{}
		m.cfg.FindFault = func() Fault { return <-samples }
		ctx, cancel := context.WithCancel(t.Context())
		var hasReturned atomic.Bool
		go func() {
			m.Run(ctx)
			hasReturned.Store(true)
		}()
		time.Sleep(9*time.Second - 1)
		m.wantCheck("before the hang is sustained", "", false)
		time.Sleep(time.Millisecond)
		m.wantCheck("once the hang is sustained", "this node's own checks hang", true)
		m.receiveAnswer("b", Unusable)
		m.wantCheck("the neighbour is unusable too", "this node's own checks hang", false)

		cancel()
		synctest.Wait()
		if hasReturned.Load() {
			t.Error("Run has left a sample behind")
		}
		close(samples)
		synctest.Wait()
		if !hasReturned.Load() {
			t.Error("Run goes on after its context has ended")
		}
	})
}
