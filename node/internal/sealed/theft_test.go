package sealed_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

// actorLog notes the actor of each change.
type actorLog struct {
	settings.Store
	actors *[]string
}

func (s actorLog) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	*s.actors = append(*s.actors, actor)
	return s.Store.Change(ctx, actor, changes...)
}

func TestTheftAndAcceptancesNameTheirAccount(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putHook("ci", "u", "t")
		var actors []string
		m.store = actorLog{m.store, &actors}
		m.load("a")

		m.declare()
		m.must(m.accept("url"))
		m.must(m.accept("token/ci"))
		m.expect("mesh-secret/n1=stolen")

		status, err := m.Status(t.Context())
		m.must(err)
		if status.Theft.By != "ann" || !slices.Equal(actors, []string{"ann", "ann", "ann"}) {
			t.Errorf("the theft was declared by %q, and the changes were made by %q; want ann", status.Theft.By, actors)
		}
	})
}

func TestValueIsStolenFromTheDeclarationOn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.declare()
		m.put("hash/ann", "set before any restart")
		m.expect("mesh-secret/n1=stolen password/ann=stolen")
	})
}

// A value counts as permanently stolen only when the exposure ends, because it may be replaced again until then.
func TestMemberThatReturnsWithTheStolenSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.declare()
		m.restart("b")
		m.put("hash/ann", "new")
		m.expect("")

		m.restart("ba")
		m.expect("mesh-secret/n1=stolen password/ann=stolen")
		m.restart("b")
		m.expect("password/ann=stolen")
	})
}

func TestDeclarationWarnsOfTwoSecrets(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		for _, secrets := range []string{"a", "ab"} {
			m.restart(secrets)
			done, err := m.DeclareTheft(t.Context(), "ann")
			if err != nil || len(done.Warnings) != len(secrets)-1 {
				t.Errorf("a theft with %d secrets: got %q and %v, want a warning only for two", len(secrets), done.Warnings, err)
			}
		}
	})
}

func TestLimitOfAcceptances(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const limit = 500
		m := newTestMesh(t)
		var changes []settings.Change
		var ids []string
		for i := range limit + 1 {
			changes = append(changes, settings.Change{Key: fmt.Sprint("hash/", i), Value: fmt.Append(nil, i)})
			ids = append(ids, fmt.Sprint("password/", i))
		}
		for batch := range slices.Chunk(changes, 50) {
			_, err := m.store.Change(t.Context(), "", batch...)
			m.must(err)
		}
		m.declare()

		if err := m.accept(ids...); !errors.Is(err, oci.ErrUnsupported) {
			t.Errorf("%d IDs at once: got %v, want %v", len(ids), err, oci.ErrUnsupported)
		}
		m.must(m.accept(ids[:limit]...))
		if err := m.accept(ids[limit]); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("one more ID: got %v, want %v", err, oci.ErrDenied)
		}
	})
}

func TestSitesAreAskedOnlyWhenTheTheftCouldClose(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		wantSurvey := func(when string, known []sealed.Member, want bool) {
			t.Helper()
			isAsked := false
			m.onSurvey = func() { isAsked = true }
			m.must(m.CloseTheftIfDone(t.Context(), known))
			if isAsked != want {
				t.Errorf("%s, the sites were asked: %t, want %t", when, isAsked, want)
			}
		}

		wantSurvey("without a theft", m.members(), false)
		m.declare()
		wantSurvey("while a member has the stolen secret", m.members(), false)
		m.restart("b")
		wantSurvey("when nothing is known to be open", m.members(), true)
		wantSurvey("after the theft was closed", m.members(), false)
	})
}

func TestUnreadableRecordIsNoAbsentTheft(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.put("theft/latest", "damaged")
		_, ofStatus := m.Status(t.Context())
		if ofClose := m.CloseTheftIfDone(t.Context(), nil); ofStatus == nil || ofClose == nil {
			t.Errorf("with a damaged record, the status gave %v and the closing %v; want two errors", ofStatus, ofClose)
		}
	})
}

// readTheft returns the stored record of the theft.
func (m *testMesh) readTheft() string {
	records, err := m.store.List("theft/")
	m.must(err)
	return string(records[0].Value)
}

// wantFingerprints fails the test unless the record of the theft has that many fingerprints, and no unseen value.
func (m *testMesh) wantFingerprints(when string, want int) {
	m.t.Helper()
	const fingerprintSize = 6
	var record struct {
		Hashes []byte
		Texts  map[string][]byte
		Unseen []string
	}
	m.must(json.Unmarshal([]byte(m.readTheft()), &record))

	if got := len(record.Hashes)/fingerprintSize + len(record.Texts); got != want || len(record.Unseen) > 0 {
		m.t.Errorf("%s, the record has %d fingerprints and the unseen values %q; want %d and none", when, got, record.Unseen, want)
	}
}

// The record must fit into one setting, even with the most accounts that a mesh can have.
func TestRecordHasEachStolenValueOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putHook("ci", "u", "t")
		m.put("hash/ann", "1")
		m.declare()
		m.wantFingerprints("after the declaration", 4) // the secret, the URL, the token and the password

		m.restart("ba")
		m.restart("b")
		m.wantFingerprints("after the change of the secret", 4)

		m.put("hash/ann", "2")
		m.restart("ba")
		m.wantFingerprints("while the stolen secret is accepted again", 4)

		m.restart("b")
		m.wantFingerprints("after that exposure", 5)
	})
}

// With a fingerprint that has no key, a backup would let anybody test guesses of the value.
func TestNodeThatLacksTheKeyOfTheRecordAddsNoFingerprint(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.declare()
		m.load("b")
		m.putKey("guessable")

		m.must(m.UpdateExposure(t.Context()))
		m.wantFingerprints("after the exposure", 1)
	})
}

// laggingStore gets a record of the theft only when it catches up.
type laggingStore struct {
	settings.Store
	record string
}

func (s laggingStore) Sync(ctx context.Context) error {
	_, err := s.Change(ctx, "", settings.Change{Key: "theft/latest", Value: []byte(s.record)})
	return err
}

func TestClosedTheftStaysAsItWasClosed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.declare()
		m.restart("b")
		open := m.readTheft()
		m.must(m.CloseTheftIfDone(t.Context(), nil))
		closed := m.readTheft()

		m.now = m.now.Add(time.Hour)
		m.must(m.CloseTheftIfDone(t.Context(), nil))
		if got := m.readTheft(); got != closed {
			t.Errorf("after a second closing, the record is %s, want %s", got, closed)
		}

		m.put("theft/latest", open)
		m.store = laggingStore{Store: m.store, record: closed}
		m.load("ba")
		m.must(m.UpdateExposure(t.Context()))
		if got := m.readTheft(); got != closed {
			t.Errorf("after the start of a node that has missed the closing, the record is %s, want %s", got, closed)
		}
	})
}

func TestRecordThatVanishesIsNotWrittenAgain(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.put("hash/ann", "1")
		m.declare()
		m.onSurvey = func() {
			_, err := m.store.Change(t.Context(), "", settings.Change{Key: "theft/latest"})
			m.must(err)
		}

		if err := m.accept("password"); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("accepting a value while the record is deleted: got %v, want %v", err, oci.ErrConflict)
		}
	})
}

// syncHook calls onSync in place of catching up with the leader.
type syncHook struct {
	settings.Store
	onSync func() error
}

func (s syncHook) Sync(context.Context) error { return s.onSync() }

func TestMeshWithoutATheftNeedsNoLeaderForItsExposure(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.store = syncHook{m.store, func() error { return oci.ErrUnavailable }}
		m.load("a")

		if err := m.UpdateExposure(t.Context()); err != nil {
			t.Errorf("without a theft and a leader, the update gives %v, want no request", err)
		}
	})
}

func TestRecordThatVanishesIsNotClosed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.declare()
		m.restart("b")
		const syncOfStatus = 2 // the first is that of UpdateExposure
		syncs := 0
		m.store = syncHook{m.store, func() (err error) {
			syncs++
			if syncs == syncOfStatus {
				_, err = m.store.Change(t.Context(), "", settings.Change{Key: "theft/latest"})
			}
			return err
		}}
		m.load("b")

		m.must(m.CloseTheftIfDone(t.Context(), nil))

		if records, err := m.store.List("theft/"); len(records) > 0 || err != nil {
			t.Errorf("after the closing there are the records %v, %v; want none", records, err)
		}
	})
}
