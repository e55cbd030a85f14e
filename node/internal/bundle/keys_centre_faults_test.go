package bundle

import (
	"context"
	"errors"
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
