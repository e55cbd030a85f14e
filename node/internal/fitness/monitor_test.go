package fitness

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

// testZone is a zone of monitors whose IDs are their indices.
type testZone struct {
	t        *testing.T
	monitors []*Monitor
	grades   []Grade
	isLost   func(from, to int) bool
	sent     int
}

func newTestZone(t *testing.T, size int) *testZone {
	z := &testZone{t: t, grades: make([]Grade, size), isLost: func(int, int) bool { return false }}
	for i := range size {
		var neighbours []string
		for other := range size {
			if other != i {
				neighbours = append(neighbours, strconv.Itoa(other))
			}
		}
		z.monitors = append(z.monitors, New(Config{
			ID:             strconv.Itoa(i),
			FindFault:      func() Fault { return Fault{Grade: z.grades[i]} },
			ListNeighbours: func() []string { return neighbours },
			Send: func(id string, datagram []byte) {
				z.sent++
				if to, _ := strconv.Atoi(id); !z.isLost(i, to) {
					z.monitors[to].Receive(datagram)
				}
			},
			Log: slog.New(slog.DiscardHandler),
		}))
	}
	return z
}

// run lets the monitors take turns for d. It fails if more than maxYielding yield at any moment.
func (z *testZone) run(d time.Duration, maxYielding int) {
	z.t.Helper()
	for range d / interval {
		for _, m := range z.monitors {
			time.Sleep(interval / time.Duration(len(z.monitors)))
			m.takeSample()
			m.compareWithNeighbours()
			if yielding := z.listYielding(); len(yielding) > maxYielding {
				z.t.Fatalf("with the grades %v, the nodes %v yield", z.grades, yielding)
			}
		}
	}
}

func (z *testZone) listYielding() (indices []int) {
	for i, m := range z.monitors {
		if m.IsYielding() {
			indices = append(indices, i)
		}
	}
	return indices
}

func (z *testZone) wantYielding(want ...int) {
	z.t.Helper()
	if got := z.listYielding(); !slices.Equal(got, want) {
		z.t.Fatalf("with the grades %v, the nodes %v yield, want %v", z.grades, got, want)
	}
}

func TestNodeYieldsOnlyToABetterOne(t *testing.T) {
	for _, row := range []struct {
		grades        []Grade
		want          []int
		maxRecovering int // nodes that may yield while all become fit
	}{
		{[]Grade{Stale}, nil, 0},
		{[]Grade{Fit, Stale, Fit}, []int{1}, 1},
		{[]Grade{Slow, NoPushes, Fit}, []int{0, 1}, 2},
		{[]Grade{Stale, Stale, Stale}, nil, 0},
		{[]Grade{Stale, Unusable, Stale}, []int{1}, 1},
		{[]Grade{Unusable, Unready, Unready}, nil, 1},
	} {
		t.Run(fmt.Sprint(row.grades), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				z := newTestZone(t, len(row.grades))
				z.run(time.Minute, 0)
				if z.sent > 0 {
					t.Errorf("a healthy zone sent %d datagrams", z.sent)
				}
				copy(z.grades, row.grades)
				z.run(2*time.Second, 0)
				z.run(2*time.Second, len(row.want))
				z.wantYielding(row.want...)
				clear(z.grades)
				z.run(2*time.Second, row.maxRecovering)
				z.wantYielding()
			})
		})
	}
}

func TestNodeReturnsWhenItsNeighboursFallSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := newTestZone(t, 3)
		z.grades[0] = Stale
		z.run(time.Minute, 1)
		z.wantYielding(0)
		z.isLost = func(int, int) bool { return true }
		z.run(2500*time.Millisecond, 1)
		z.wantYielding()
	})
}

func TestNodeWhoseChecksHangYields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		z := newTestZone(t, 2)
		z.run(time.Second, 0)
		hung := z.monitors[0]
		hung.cfg.FindFault = func() Fault {
			<-t.Context().Done()
			return Fault{}
		}
		go hung.takeSample()
		for range 10 * time.Second / interval {
			time.Sleep(interval)
			hung.compareWithNeighbours()
		}
		z.wantYielding(0)
	})
}

func TestOneNodeStaysWhateverFaultsComeAndGo(t *testing.T) {
	for seed := range uint64(40) {
		synctest.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			size := 2 + random.IntN(3)
			z := newTestZone(t, size)
			loss := random.Float64()
			z.isLost = func(int, int) bool { return random.Float64() < loss }
			for range 300 {
				z.grades[random.IntN(size)] = []Grade{Fit, Slow, NoPushes, Stale, Unusable}[random.IntN(5)]
				z.run(time.Duration(random.IntN(8))*interval, size-1)
			}
		})
	}
}
