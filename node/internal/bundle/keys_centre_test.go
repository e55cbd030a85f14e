package bundle

import (
	"fmt"
	"strings"
	"testing"

	format "github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func (m *testMesh) identity() (identity sitelist.Identity) {
	var err error
	identity.BundleKeys, identity.RetiredKeys, err = m.ListOwnKeys(m.cfg.Settings)
	m.must(err)
	return identity
}

func (m *testMesh) replaceKey() sitelist.Identity {
	_, err := m.SigningKey(m.t.Context(), "", true)
	m.must(err)
	return m.identity()
}

func (m *testMesh) expectTrust(want map[string][]string) {
	m.t.Helper()
	trusted, err := m.TrustedKeys(m.t.Context())
	m.must(err)
	got := map[string][]string{}
	for _, k := range trusted.Keys {
		got[k.Key] = k.Allow
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		m.t.Errorf("trusts %v, want %v", got, want)
	}
}

func TestANewKeyKeepsWhatWasDecidedAtTheSite(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		vendor := format.PublicKeyOf(newPrivateKey()).String()
		site.must(site.Trust(t.Context(), "", vendor, []string{"vendor/**"}))
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/**"}))
		centre.replaceKey() // the site misses this one
		site.must(site.FollowCentreKeys(t.Context(), centre.replaceKey()))
		site.expectTrust(map[string][]string{vendor: {"vendor/**"}, centre.publicKey(): {"pos/**"}})

		site.must(site.Distrust(t.Context(), "", centre.publicKey()))
		site.must(site.FollowCentreKeys(t.Context(), centre.identity()))
		site.expectTrust(map[string][]string{vendor: {"vendor/**"}})
	})
}

func TestAReplacedKeyDoesNotReturnWithABackup(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)
		restored := centre.identity()
		site.must(site.FollowCentreKeys(t.Context(), centre.replaceKey()))
		site.must(site.TrustCentre(t.Context(), sitelist.EnrolResponse{Name: "ship-3", Allow: []string{"**"}, SigningKeys: restored.BundleKeys}))
		if site.FollowCentreKeys(t.Context(), restored) == nil || site.Trust(t.Context(), "", restored.BundleKeys[0], []string{"**"}) == nil {
			t.Error("the replaced key was accepted")
		}
		site.expectTrust(nil)
		site.must(site.FollowCentreKeys(t.Context(), centre.replaceKey()))
		site.expectTrust(map[string][]string{centre.publicKey(): {"**"}})
	})
}

func TestAKeyFromAnEarlierReleaseIsReplaced(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newTestMesh(t, 0), newTestMesh(t, 0)
		site.must(site.Trust(t.Context(), "", centre.publicKey(), []string{"pos/**"})) // as its enrolment did
		site.must(site.FollowCentreKeys(t.Context(), centre.replaceKey()))
		site.expectTrust(map[string][]string{centre.publicKey(): {"pos/**"}})
	})
}

func TestAPollNeitherInventsNorRemovesTrustInTheCurrentKey(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		site := newTestMesh(t, 0)
		key := format.PublicKeyOf(newPrivateKey()).String()
		identity := sitelist.Identity{BundleKeys: []string{key}}
		if err := site.FollowCentreKeys(t.Context(), identity); err == nil || !strings.Contains(err.Error(), "flotilla bundle trust") {
			t.Errorf("a key that replaces none: %v", err)
		}
		site.expectTrust(nil)
		site.must(site.Trust(t.Context(), "", key, []string{"pos/**"}))
		for range 2 { // the first poll makes it the centre's key
			site.must(site.FollowCentreKeys(t.Context(), identity))
			site.expectTrust(map[string][]string{key: {"pos/**"}})
		}
	})
}

func TestAnEnrolmentGivesTheCentresKeyItsNewPatterns(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newPair(t, 0)

		site.must(site.TrustCentre(t.Context(), sitelist.EnrolResponse{Name: "ship-3", Allow: []string{"pos/**"}, SigningKeys: []string{centre.publicKey()}}))

		site.expectTrust(map[string][]string{centre.publicKey(): {"pos/**"}})
	})
}

func TestARefusedKeyDoesNotBecomeTheCentresCurrentOne(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre, site := newTestMesh(t, 0), newTestMesh(t, 0)
		for range 2 {
			if err := site.FollowCentreKeys(t.Context(), sitelist.Identity{BundleKeys: []string{centre.publicKey()}}); err == nil {
				t.Error("a key that replaces none is accepted; want each poll to refuse it")
			}
		}
	})
}
