package logbook

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

const (
	lookInterval = 4 * time.Minute
	oneDay       = 24 * time.Hour
)

// testShip is a site whose Keeper gets a look every lookInterval.
type testShip struct {
	*testCentre
	store  *metadata.Catalog
	keeper *Keeper // nil while the machine is off
	began  time.Time

	hasLink, hasContact, isInPort bool
	clockAhead                    time.Duration
	image                         int

	history     map[time.Time]int // the served image, at the looks that the centre must know
	unknown     []time.Time
	bytesByDate map[string][2]int64 // metered and unmetered
}

func newTestShip(t *testing.T) *testShip {
	s := &testShip{testCentre: newTestCentre(t), store: catalogtest.Found(t), hasLink: true, image: 1}
	s.history = map[time.Time]int{}
	s.bytesByDate = map[string][2]int64{}
	s.boot()
	return s
}

func (s *testShip) boot() {
	var err error
	s.keeper, err = NewKeeper(s.store)
	s.must(err)
	s.began = s.now
	s.hasContact = false
}

func (s *testShip) look() (isSaveDue bool) {
	s.hasContact = s.hasContact || s.hasLink
	look := Look{Time: s.now, Uptime: s.now.Sub(s.began), ClockError: s.clockAhead}
	look.Served = NewView([]Fact{{"app", "stable", nameImage(s.image), Present}}, false)
	if !s.hasContact {
		look.Time = s.now.Add(s.clockAhead)
		look.Clock = UnconfirmedClock
	}

	if s.hasLink {
		look.Metered = Traffic{Polls: 100, Pins: 10, Repos: map[string]int64{"app": 10}}
		if s.isInPort {
			look.Metered, look.Unmetered = look.Unmetered, look.Metered
		}
		date := s.now.Format(time.DateOnly)
		counts := s.bytesByDate[date]
		counts[map[bool]int{true: 1}[s.isInPort]] += 110
		s.bytesByDate[date] = counts
	}
	return s.keeper.Add(look)
}

// sail lets time pass, with a release every seven hours and a report every hour.
func (s *testShip) sail(d time.Duration, isKnown bool) {
	for end := s.now.Add(d); s.now.Before(end); s.now = s.now.Add(lookInterval) {
		if s.keeper != nil {
			if s.now.Unix()%(7*hour) == 0 {
				s.image++
			}
			if s.look() && s.now.Hour()%6 == 0 { // more saves would only make the test slow
				s.must(s.keeper.Save(s.t.Context()))
			}
			if s.hasLink && s.now.Minute() == 0 {
				s.report()
			}
		}

		if isKnown {
			s.history[s.now] = s.image
		} else {
			s.unknown = append(s.unknown, s.now)
		}
	}
}

func (s *testShip) report() {
	after, isWanted := s.archive.WantsEntries("ship-1", s.keeper.Mark())
	if !isWanted {
		return
	}
	s.must(s.keeper.Save(s.t.Context()))
	book, err := ReadOwn(s.store)
	s.must(err)
	s.must(s.archive.QueueEntries("ship-1", book.After(after).Fold().Encode()))
	s.archive.Flush(s.t.Context())
}

func (s *testShip) shutDown() {
	s.look()
	s.must(s.keeper.Save(s.t.Context()))
	s.keeper = nil
}

func (s *testShip) sendInventory() {
	book, err := ReadOwnWithUndated(s.store)
	s.must(err)
	_, err = s.archive.StoreEntries(s.t.Context(), "ship-1", book.Encode())
	s.must(err)
}

func (s *testShip) checkHistory() {
	s.t.Helper()
	book, err := s.archive.read("ship-1")
	s.must(err)
	for at, image := range s.history {
		served := book.locateImage("app", nameImage(image), at.Unix())
		earlier := book.locateImage("app", nameImage(image-1), at.Unix())
		if served.Served != "yes" || earlier.Served != "no" || served.Ran != "unknown" {
			s.t.Fatalf("at %v, the served image is %+v, and the one before %q", at, served, earlier.Served)
		}
	}
	for _, at := range s.unknown {
		if got := book.locateImage("app", nameImage(1), at.Unix()); got.Served != admin.LogbookUnknown {
			s.t.Fatalf("at %v, which nobody knows of, the answer is %+v", at, got)
		}
	}
}

func TestFortyDaysAtSea(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		s := newTestShip(t)
		s.sail(3*oneDay, true)

		t.Log("the link fails, and the centre restarts")
		s.hasLink = false
		s.sail(5*oneDay, true)
		s.restart()
		s.hasLink = true
		s.isInPort = true
		s.sail(2*oneDay, true)
		s.isInPort = false

		t.Log("the machine is off, and starts without a link and with a wrong clock")
		for _, ahead := range []time.Duration{-3 * oneDay, 400 * oneDay} {
			s.shutDown()
			s.sail(oneDay, false)
			s.hasLink = false
			s.clockAhead = ahead
			s.boot()
			s.sail(2*oneDay, true)
			s.hasLink = true
			s.sail(oneDay, true)
		}

		t.Log("of two starts without a link, the first counts only if the clock turns out to be right")
		for _, ahead := range []time.Duration{0, 5 * time.Hour} {
			s.hasLink = false
			s.clockAhead = ahead
			for _, isKnown := range []bool{ahead == 0, true} {
				s.shutDown()
				s.boot()
				s.sail(oneDay, isKnown)
			}
			s.hasLink = true
			s.sail(oneDay, true)
		}

		t.Log("the machine is restored from a backup, and then replaced; its last entries come late, on a drive")
		backup, _, err := readOwnRecord(s.store, ownKey)
		s.must(err)
		s.sail(3*oneDay+5*time.Hour, true)
		s.shutDown()
		s.sendInventory()
		_, record, _ := readOwnRecord(s.store, ownKey)
		_, err = s.store.ChangeSites(t.Context(), "", replaceRecord(record, backup.Encode()))
		s.must(err)
		s.boot()
		s.sail(3*oneDay, true)

		s.shutDown()
		old := s.store
		s.store = catalogtest.Found(t)
		s.sail(2*time.Hour, false)
		s.boot()
		s.sail(10*oneDay, true)
		s.shutDown()
		s.sendInventory()
		s.store = old
		s.sendInventory()
		s.sendInventory()

		s.checkHistory()
		log, err := s.archive.ReadLog(t.Context(), "ship-1")
		s.must(err)
		for _, day := range log.Days {
			if got, want := [2]int64{day.Metered.Bytes, day.Unmetered.Bytes}, s.bytesByDate[day.Date]; got != want {
				t.Errorf("%s has %v bytes, want %v", day.Date, got, want)
			}
			delete(s.bytesByDate, day.Date)
		}
		if len(s.bytesByDate) > 0 || s.now.Sub(toTime(start)) < 40*oneDay || s.writes > 40 {
			t.Errorf("on %v, after %d writes at the centre, these days are missing: %v", s.now, s.writes, s.bytesByDate)
		}
	})
}

func TestJumpsOfTheCentresClockKeepThePast(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		s := newTestShip(t)
		s.sail(2*oneDay, true)
		jump := func(d time.Duration) {
			s.look()
			s.now = s.now.Add(d)
			s.began = s.began.Add(d)
		}

		// The times that repeat keep their first entries.
		past := s.history
		s.history = map[time.Time]int{}
		jump(-oneDay)
		s.image += 100
		s.sail(oneDay, true)
		s.history = past
		s.sail(oneDay, true)

		// A year that is skipped is unknown, and does not keep the true days from being recorded.
		s.unknown = append(s.unknown, s.now.Add(30*oneDay))
		jump(500 * oneDay)
		s.sail(oneDay, true)
		jump(-501 * oneDay)
		s.sail(2*oneDay, true)

		s.shutDown()
		s.now = s.now.Add(600 * oneDay)
		s.sendInventory()
		s.checkHistory()
	})
}

func TestIdleSiteRarelyWrites(t *testing.T) {
	keeper := &Keeper{saveDue: idleSaveDelay}
	steady := NewView([]Fact{{"app", "stable", nameImage(1), Present}}, false)
	keeper.writer.add(Look{Time: toTime(start), Served: steady})

	look := Look{Time: toTime(start + 60), Uptime: time.Minute, Served: steady, Metered: Traffic{Polls: 600}}
	if keeper.Add(look) || keeper.saveDue != idleSaveDelay {
		t.Errorf("after a poll, a write is due at %v", keeper.saveDue)
	}
	look.Ran = steady
	if keeper.Add(look); keeper.saveDue != time.Minute+podSaveDelay {
		t.Errorf("after a change of pods, a write is due at %v", keeper.saveDue)
	}
	look.Served = NewView(nil, false)
	if keeper.Add(look); keeper.saveDue != time.Minute+switchSaveDelay {
		t.Errorf("after a switch, a write is due at %v", keeper.saveDue)
	}
}
