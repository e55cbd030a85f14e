package bundle

import (
	"context"
	"errors"
	"slices"
	"testing"

	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

var errUnreadableSettings = errors.New("unreadable settings")

// faultySettings fails once to list a prefix, and lets another request overtake one change.
type faultySettings struct {
	settings.Store
	unreadable string
	overtake   func() // may be nil
}

func (s *faultySettings) List(prefix string) ([]settings.Record, error) {
	if prefix == s.unreadable {
		s.unreadable = "no prefix"
		return nil, errUnreadableSettings
	}
	return s.Store.List(prefix)
}

func (s *faultySettings) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	if overtake := s.overtake; overtake != nil {
		s.overtake = nil
		overtake()
		return false, oci.ErrConflict
	}
	return s.Store.Change(ctx, actor, changes...)
}

func TestUnreadableKeysAreNotReplaced(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		trusted := centre.publicKey()
		identity := centre.replaceKey()
		store := &faultySettings{Store: site.cfg.Settings}
		site.cfg.Settings = store

		for _, prefix := range []string{site.centreKeys().Prefix, site.trustedKeys().Prefix} {
			store.unreadable = prefix

			if err := site.FollowCentreKeys(t.Context(), identity); !errors.Is(err, errUnreadableSettings) {
				t.Errorf("without %s, following the centre gives %v, want %v", prefix, err, errUnreadableSettings)
			}
			site.expectTrust(map[string][]string{trusted: {"**"}})
		}
	})
}

func TestRefusalOfAKeyEndsWithItsAttempt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newTestMesh(t, 0), newTestMesh(t, 0)
		identity := sitelist.Identity{BundleKeys: []string{centre.publicKey()}, RetiredKeys: []string{"retired"}}
		site.cfg.Settings = &faultySettings{Store: site.cfg.Settings, unreadable: "no prefix", overtake: func() {
			site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/**"}))
		}}

		if err := site.FollowCentreKeys(t.Context(), identity); err != nil {
			t.Errorf("following a key that was trusted between two attempts gives %v, want no error", err)
		}
	})
}

func TestAKeyWithUnreadablePatternsIsTrustedForNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		site := newTestMesh(t, 0)
		site.cfg.CheckFromCentre = func(string) error { return nil }
		key := format.PublicKeyOf(newPrivateKey())
		_, err := site.replaceCentreKeys(t.Context(), sitelist.Identity{BundleKeys: []string{key.String()}}, []string{"a//b"})
		site.must(err)
		r := &importRun{Service: site.Service, bundle: &format.Bundle{Key: key, Header: format.Header{Scope: format.Scope{Site: "ship-3"}}}}

		if err := r.checkKeyStillTrusted(t.Context(), "app"); err == nil {
			t.Error("the key may set tags of app; want an error")
		}
	})
}

// actorLog records who changes the settings.
type actorLog struct {
	settings.Store
	actors []string
}

func (l *actorLog) Change(ctx context.Context, actor string, changes ...settings.Change) (bool, error) {
	l.actors = append(l.actors, actor)
	return l.Store.Change(ctx, actor, changes...)
}

func TestAnUnchangedPollWritesNothingAndADistrustNamesItsActor(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		log := &actorLog{Store: site.cfg.Settings}
		site.cfg.Settings = log

		site.must(site.FollowCentreKeys(t.Context(), centre.identity()))
		site.must(site.Distrust(t.Context(), "ann", centre.publicKey()))

		if !slices.Equal(log.actors, []string{"ann"}) {
			t.Errorf("the settings were changed by %q; want only by ann", log.actors)
		}
	})
}
