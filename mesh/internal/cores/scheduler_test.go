package cores

import (
	"bytes"
	"cmp"
	"io"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

const (
	smallSize  = 300 << 10
	mediumSize = 20 << 20
	largeSize  = 300 << 20
)

func newTestScheduler(cores int) *Scheduler {
	return &Scheduler{countCores: func() int { return cores }, lanes: listLanes(false)}
}

func (s *Scheduler) add(step Step, size int64, isUrgent bool) *Turn {
	return s.Enqueue(Task{Step: step, Size: size, ArrivedAt: time.Now(), IsUrgent: isUrgent})
}

func (t *Turn) hasStarted() bool {
	select {
	case <-t.Started():
		return true
	default:
		return false
	}
}

func TestSmallAndUrgentTasksPassAnyBulk(t *testing.T) {
	for _, isMemoryScarce := range []bool{false, true} {
		for _, step := range []Step{Search, Encode, Rebuild} {
			s := newTestScheduler(2)
			s.lanes = listLanes(isMemoryScarce)
			var last *Turn
			for range 10 {
				s.add(step, mediumSize, false)
				last = s.add(step, largeSize, false)
			}
			if last.hasStarted() {
				t.Errorf("step %d: all large tasks run at once", step)
			}
			if !s.add(step, smallSize, false).hasStarted() {
				t.Errorf("step %d: a small task waits", step)
			}
			last.Expedite()
			if !last.hasStarted() {
				t.Errorf("step %d: an urgent task waits", step)
			}
		}
	}
}

func TestEveryTaskStartsDespiteEndlessUrgentOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newTestScheduler(2)
		running := s.add(Encode, smallSize, true)
		background := s.add(Encode, MaxSmallSize, false)
		passed := 0
		for ; !background.hasStarted() && passed < 100; passed++ {
			<-time.After(time.Minute)
			next := s.add(Encode, smallSize, true)
			running.End()
			running = next
		}
		if want := int(urgentLead/time.Minute) + 1; passed != want {
			t.Errorf("it started after %d urgent tasks, want %d", passed, want)
		}
	})
}

func TestSearchesForOneBlobRunInTurn(t *testing.T) {
	s := newTestScheduler(2)
	first := s.Enqueue(Task{Step: Search, Subject: Subject{"a", "smallest"}, Size: largeSize})
	second := s.Enqueue(Task{Step: Search, Subject: Subject{"a", "smallest"}, Size: largeSize, IsUrgent: true})
	if second.hasStarted() {
		t.Error("both read the blob")
	}
	if !first.isUrgent {
		t.Error("the search that an urgent one waits for may pause")
	}
	if !s.Enqueue(Task{Step: Search, Subject: Subject{"a", "fast"}, Size: largeSize, IsUrgent: true}).hasStarted() {
		t.Error("a search in another format waits")
	}
	first.End()
	if !second.hasStarted() {
		t.Error("the second still waits")
	}
}

func TestBulkPausesOnlyWithoutACore(t *testing.T) {
	for name, row := range map[string]struct {
		cores               int
		isPulled, wantPause bool
	}{
		"a core for each":     {cores: 2},
		"one core":            {cores: 1, wantPause: true},
		"clients need a core": {cores: 2, isPulled: true, wantPause: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newTestScheduler(row.cores)
			large := s.add(Encode, largeSize, false)
			medium := s.add(Encode, mediumSize, false)
			if row.isPulled {
				s.NotePull()
			}
			if large.hasIdleCore() == row.wantPause {
				t.Errorf("%s: a lone task has an idle core: %t", name, large.hasIdleCore())
			}
			large.Yield(t.Context())
			<-time.After(timeSlice)
			if medium.shouldPause() {
				t.Errorf("%s: the smaller task pauses", name)
			}
			if got := large.shouldPause(); got != row.wantPause {
				t.Errorf("%s: the larger task pauses: %t", name, got)
			}
			<-time.After(pauseDuration)
			if large.shouldPause() {
				t.Errorf("%s: the larger task gets no time slice", name)
			}
		})
	}
}

func TestPipeRunsAheadOnlyOnAnIdleCore(t *testing.T) {
	for cores, want := range map[int]int64{1: 0, 2: shortPipeLen} {
		synctest.Test(t, func(t *testing.T) {
			var writes atomic.Int64
			p := newTestScheduler(cores).add(Encode, smallSize, false).StartPipe(func(w io.Writer) error {
				for {
					if _, err := w.Write([]byte{1}); err != nil {
						return err
					}
					writes.Add(1)
				}
			})
			defer p.Close()
			synctest.Wait()
			if got := writes.Load(); got != want {
				t.Errorf("%d cores: %d writes have returned, want %d", cores, got, want)
			}
		})
	}
}

func TestPipeDeliversAllBytesBeforeTheError(t *testing.T) {
	content := make([]byte, 3<<20+17)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content)
	for _, cores := range []int{1, 2} {
		p := newTestScheduler(cores).add(Encode, smallSize, false).StartPipe(func(w io.Writer) error {
			_, err := w.Write(content)
			return cmp.Or(err, io.ErrUnexpectedEOF)
		})
		defer p.Close()
		got, err := io.ReadAll(p)
		if err != io.ErrUnexpectedEOF {
			t.Errorf("%d cores: the pipe ends with %v, want the function's error", cores, err)
		}
		if !bytes.Equal(got, content) {
			t.Errorf("%d cores: other bytes", cores)
		}
	}
}
