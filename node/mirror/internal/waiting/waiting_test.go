package waiting

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

const minAge = time.Hour

// memoryMesh has settings in memory, and clocks that a test can put ahead.
type memoryMesh struct {
	settings.EmptyStore
	records map[string]settings.Record
	writes  uint64
	ahead   time.Duration
	err     error // of writes and of the clocks
}

func (m *memoryMesh) Version() uint64 { return m.writes }

func (m *memoryMesh) List(prefix string) (records []settings.Record, _ error) {
	for key, r := range m.records {
		if strings.HasPrefix(key, prefix) {
			records = append(records, r)
		}
	}
	return records, nil
}

func (m *memoryMesh) Change(_ context.Context, _ string, changes ...settings.Change) (bool, error) {
	if m.err != nil {
		return false, m.err
	}

	m.writes++
	for _, c := range changes {
		m.records[c.Key] = settings.Record{Key: c.Key, Value: c.Value, Revision: m.writes}
		if c.Value == nil {
			delete(m.records, c.Key)
		}
	}
	return true, nil
}

// startNode returns a Store that has measured no age yet.
func (m *memoryMesh) startNode() *Store {
	return NewStore(m, func(context.Context) (metadata.TimeRange, error) {
		now := time.Now().Add(m.ahead)
		return metadata.TimeRange{Earliest: now, Latest: now}, m.err
	})
}

func runWithStore(t *testing.T, test func(*testing.T, *memoryMesh, *Store)) {
	synctest.Test(t, func(t *testing.T) {
		m := &memoryMesh{records: map[string]settings.Record{}}
		test(t, m, m.startNode())
	})
}

func newObservation(tag, image string) Observation {
	return Observation{Tag: Tag{"up.example/app", tag}, Digest: digest.FromString(image), MinAge: minAge}
}

func mustObserve(t *testing.T, s *Store, o Observation) Sighting {
	t.Helper()
	one, err := s.Observe(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return one
}

func expectOfAge(t *testing.T, when string, s *Store, one Sighting, want bool) {
	t.Helper()
	if got := s.IsOfAge(t.Context(), one, minAge); got != want {
		t.Errorf("%s, the image is of age: %t, want %t", when, got, want)
	}
}

func TestAgeInDoubt(t *testing.T) {
	runWithStore(t, func(t *testing.T, m *memoryMesh, s *Store) {
		one := mustObserve(t, s, newObservation("v", "a"))
		time.Sleep(minAge - 1)
		expectOfAge(t, "just before the end", s, one, false)
		time.Sleep(time.Nanosecond)
		expectOfAge(t, "at the end", s, one, true)
		expectOfAge(t, "after a restart", m.startNode(), one, true)

		m.err = errors.New("no quorum")
		expectOfAge(t, "after a restart without clocks", m.startNode(), one, false)
		if err := s.Drop(t.Context(), one); err == nil {
			t.Fatal("a failed write has dropped the sighting")
		}
		expectOfAge(t, "after a withdrawal that could not be stored", s, one, false)
	})
}

func TestSightingFromTheFutureWaitsOnlyOnce(t *testing.T) {
	runWithStore(t, func(t *testing.T, m *memoryMesh, s *Store) {
		m.ahead = 1000 * time.Hour
		one := mustObserve(t, s, newObservation("v", "a"))

		m.ahead = 0
		s = m.startNode()
		expectOfAge(t, "after the clock was corrected", s, one, false)
		time.Sleep(minAge)
		expectOfAge(t, "one minimum age later", s, one, true)
	})
}

func TestDropSparesANewerSighting(t *testing.T) {
	runWithStore(t, func(t *testing.T, _ *memoryMesh, s *Store) {
		old := mustObserve(t, s, newObservation("v", "a"))
		want := mustObserve(t, s, newObservation("v", "b"))
		err := s.Drop(t.Context(), old)
		if got, _ := s.Find(old.Tag); err != nil || got.Digest != want.Digest {
			t.Errorf("the tag has %+v, %v, want %+v", got, err, want)
		}
	})
}

func TestSyncsLeaveRoomForPulls(t *testing.T) {
	runWithStore(t, func(t *testing.T, m *memoryMesh, s *Store) {
		mustObserve(t, s, newObservation("known", "a"))
		for _, row := range []struct {
			count  int
			tag    string
			isBulk bool
			want   error
		}{
			{MaxBulkSightings - 1, "a", true, nil},
			{MaxBulkSightings, "b", true, ErrFull},
			{MaxSightings - 1, "c", false, nil},
			{MaxSightings, "d", false, ErrFull},
			{MaxSightings, "known", true, nil},
		} {
			for len(m.records) < row.count {
				key := fmt.Sprint(sightingPrefix, "filler", len(m.records))
				m.records[key] = settings.Record{Key: key, Value: []byte("{}")}
			}

			o := newObservation(row.tag, "b")
			o.IsBulk = row.isBulk
			if _, err := s.Observe(t.Context(), o); !errors.Is(err, row.want) {
				t.Errorf("%+v: got %v", row, err)
			}
		}
	})
}

func TestNamesAge(t *testing.T) {
	runWithStore(t, func(t *testing.T, m *memoryMesh, s *Store) {
		for i, row := range []struct {
			after         time.Duration
			listed, shown string
			writes        uint64
		}{
			{0, "1 2", "", 1},
			{minAge / 2, "1 2", "", 1},
			{0, "1 3", "", 2},
			{minAge / 2, "1 2 3", "1", 3}, // 2 was withdrawn, and waits anew
			{minAge / 2, "1 2 3", "1 3", 3},
			{minAge / 2, "2 3", "2 3", 4},
			{0, "1 2 3", "2 3", 5}, // so does 1, although it was of age
		} {
			time.Sleep(row.after)
			shown, err := s.SelectNames(t.Context(), "up.example/app", strings.Fields(row.listed), minAge)
			if err != nil || !slices.Equal(shown, strings.Fields(row.shown)) || m.writes != row.writes {
				t.Errorf("row %d shows %v after %d writes, with %v, want %+v", i, shown, m.writes, err, row)
			}
			s = m.startNode()
		}
	})
}

func TestListedTagIsHiddenWhenItMovesUnpulled(t *testing.T) {
	runWithStore(t, func(t *testing.T, _ *memoryMesh, s *Store) {
		expectShown := func(when string, want ...string) {
			shown, err := s.SelectNames(t.Context(), "up.example/app", []string{"pulled", "synced"}, minAge)
			if err != nil || !slices.Equal(shown, want) {
				t.Errorf("%s, the list has %v, with %v, want %v", when, shown, err, want)
			}
		}
		expectShown("at first")
		time.Sleep(minAge)

		pull := newObservation("pulled", "a")
		pull.FirstPulled = pull.Digest
		mustObserve(t, s, pull)
		mustObserve(t, s, newObservation("synced", "a"))
		expectShown("with the first images", "pulled", "synced")

		mustObserve(t, s, newObservation("pulled", "b"))
		mustObserve(t, s, newObservation("synced", "b"))
		expectShown("after both tags have moved", "pulled")
	})
}

func TestNamesAreBounded(t *testing.T) {
	runWithStore(t, func(t *testing.T, m *memoryMesh, s *Store) {
		list := func(repo string, count int) error {
			tags := make([]string, count)
			for i := range tags {
				tags[i] = fmt.Sprint(i)
			}
			_, err := s.SelectNames(t.Context(), repo, tags, minAge)
			return err
		}

		if err := list("long", MaxNames+1); !errors.Is(err, ErrFull) {
			t.Errorf("too long a list gives %v", err)
		}
		count := 0
		for ; list(fmt.Sprint("repo", count), MaxNames) == nil && count < MaxNameLists; count++ {
		}
		if want := maxNameBytes / (MaxNames * 11); count != want {
			t.Errorf("%d of the longest lists are recorded, want %d", count, want)
		}

		time.Sleep(minAge + idleListTTL)
		if err := list("later", MaxNames); err != nil || len(m.records) != count {
			t.Errorf("beside idle lists, a new one gives %v and %d records, want %d", err, len(m.records), count)
		}
	})
}
