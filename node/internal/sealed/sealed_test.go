package sealed_test

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// testMesh has the node n1, which the test restarts, and whatever other members and sites the test describes.
type testMesh struct {
	*sealed.Service
	t      *testing.T
	store  settings.Store
	sealer *sealed.Sealer
	self   sealed.Member
	others []sealed.Member
	sites  map[string]string
	now    time.Time

	onSurvey func() // runs once, while the sites are asked
}

func newTestMesh(t *testing.T) *testMesh {
	m := &testMesh{t: t, store: api.Settings(catalogtest.Found(t)), self: sealed.Member{Name: "n1"}, now: time.Now()}
	m.restart("a")
	return m
}

func (m *testMesh) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *testMesh) SurveyTrust(context.Context) (map[string]string, error) {
	if hook := m.onSurvey; hook != nil {
		m.onSurvey = nil
		hook()
	}
	return m.sites, nil
}

func (m *testMesh) ListKnownTrust() (map[string]string, error) { return m.sites, nil }
func (m *testMesh) members() []sealed.Member                   { return append([]sealed.Member{m.self}, m.others...) }

// load gives n1 one secret for each letter, without encrypting anything again.
func (m *testMesh) load(letters string) {
	var secrets [][]byte
	for _, letter := range []byte(letters) {
		secrets = append(secrets, bytes.Repeat([]byte{letter}, 32))
	}
	cipher, err := trust.New(secrets, catalogtest.NodeID, ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	m.must(err)
	inField := func(field string) sealed.Lister {
		return sealed.InRows("hook/", field, func(name string) string { return field + " " + name })
	}
	listHashes := func(from settings.Reader) (secrets []settings.Secret, err error) {
		records, err := from.List("hash/")
		for _, r := range records {
			secrets = append(secrets, settings.Secret{Owner: strings.TrimPrefix(r.Key, "hash/"), Value: r.Value})
		}
		return secrets, err
	}
	m.self.SecretIDs, m.sealer = cipher.SecretIDs(), sealed.NewSealer(cipher, append(sealed.OwnKinds(),
		sealed.Kind{Name: "url", Replace: "set it", Purpose: `url \S+`, List: inField("url")},
		sealed.Kind{Name: "token", Replace: "set it", Purpose: `token \S+`, List: inField("token")},
		sealed.Kind{Name: sealed.SigningKeyKind, Replace: "set it", Purpose: "key", List: sealed.InRow("key/", "seed", "key")},
		sealed.Kind{Name: "password", Replace: "set it", List: listHashes},
	))
	m.Service = sealed.New(sealed.Config{
		Sealer: m.sealer, Settings: m.store, Sites: m, AskMembers: func(context.Context) []sealed.Member { return m.members() },
		Now: func() time.Time { return m.now },
	})
}

func (m *testMesh) restart(letters string) {
	m.load(letters)
	m.must(m.sealer.Reseal(m.t.Context(), m.store))
	m.must(m.UpdateExposure(m.t.Context()))
}

func (m *testMesh) put(key, value string) {
	_, err := m.store.Change(m.t.Context(), "", settings.Change{Key: key, Value: []byte(value)})
	m.must(err)
}

func (m *testMesh) sealAsJSON(purpose, text string) []byte {
	value, err := m.sealer.Seal(purpose, text)
	m.must(err)
	encoded, err := json.Marshal(value)
	m.must(err)
	return encoded
}

func (m *testMesh) putHook(name, url, token string) {
	m.put("hook/"+name, fmt.Sprintf(`{"url":%s,"token":%s,"later":9007199254740993}`, m.sealAsJSON("url "+name, url), m.sealAsJSON("token "+name, token)))
}

func (m *testMesh) putKey(seed string) {
	m.put("key/current", fmt.Sprintf(`{"seed":%s}`, m.sealAsJSON("key", seed)))
}

func (m *testMesh) declare() {
	m.t.Helper()
	_, err := m.DeclareTheft(m.t.Context(), "ann")
	m.must(err)
}

func (m *testMesh) accept(ids ...string) error {
	_, err := m.Accept(m.t.Context(), "ann", ids)
	return err
}

// expect compares the status with items in the form ID=STATE.
func (m *testMesh) expect(want string) {
	m.t.Helper()
	status, err := m.Status(m.t.Context())
	m.must(err)
	var got []string
	for _, item := range status.Open {
		got = append(got, item.ID+"="+item.State)
		if item.Why == "" || item.Action == "" {
			m.t.Errorf("no reason or no action: %+v", item)
		}
	}
	if !slices.Equal(got, strings.Fields(want)) {
		m.t.Fatalf("open: %s\nwant: %s", strings.Join(got, " "), want)
	}
}

func (m *testMesh) theftWarning() string {
	theft, _ := m.MeshWarnings(m.members())
	return theft
}

func TestOnlyListedValuesAreEncrypted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		for _, purpose := range []string{"", "other", "key 2", "url of a"} {
			if _, err := m.sealer.Seal(purpose, "text"); err == nil {
				t.Errorf("the purpose %q is not on the list, but was encrypted", purpose)
			}
		}
	})
}

func TestChangeOfTheSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putHook("ci", "u", "t")
		m.expect("")
		m.restart("ab")
		m.expect("mesh-secret/n1=rotating")
		m.load("ba")
		m.expect("mesh-secret/n1=rotating url/ci=rotating token/ci=rotating")
		if _, rotation := m.MeshWarnings(m.members()); !strings.Contains(rotation, "at n1") || len(m.ValueWarnings()) != 1 {
			t.Errorf("warnings %q and %q", rotation, m.ValueWarnings())
		}
		m.restart("ba")
		m.restart("b")
		m.expect("")
		if records, _ := m.store.List("hook/"); !bytes.Contains(records[0].Value, []byte(`"later":9007199254740993`)) {
			t.Errorf("a field of a later release is lost: %s", records[0].Value)
		}

		m.others = []sealed.Member{{Name: "n2"}}
		m.expect("mesh-secret/n2=unknown")
		if warning := m.theftWarning(); warning != "" {
			t.Errorf("without a theft: %s", warning)
		}
	})
}

func TestASkippedRoundLosesNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putHook("ci", "u", "t")
		m.restart("b")
		m.putKey("made meanwhile")
		m.restart("cb")
		m.expect("mesh-secret/n1=rotating url/ci=unreadable token/ci=unreadable")
		if counts := m.CountOpen(m.members()); counts[admin.SecretUnreadable] != 2 {
			t.Errorf("counts %v", counts)
		}
		m.restart("ca")
		m.restart("c")
		m.expect("")
	})
}

func TestEncryptingAgainIsNotReplacing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putHook("ci", "https://a/1", "hunter2")
		m.put("hash/ann", "1")
		m.declare()
		const values = " url/ci=stolen token/ci=stolen password/ann=stolen"
		m.expect("mesh-secret/n1=stolen" + values)
		m.restart("ba")
		m.expect("mesh-secret/n1=stolen" + values)
		m.restart("b")
		m.putHook("ci", "https://a/1", "hunter2")
		m.expect(values)
		if warning := m.theftWarning(); !strings.Contains(warning, "url (1), token (1), password (1)") || strings.Contains(warning, "ann") {
			t.Errorf("warning %q", warning)
		}

		m.putHook("ci", "https://a/2", "new")
		m.put("hash/ann", "2")
		m.put("hash/bob", "3")
		m.expect("")
		m.must(m.CloseTheftIfDone(t.Context(), nil))
		m.putHook("renamed", "https://a/3", "hunter2")
		m.restart("ba")
		m.expect("mesh-secret/n1=stolen token/renamed=stolen")
	})
}

func TestWhatIsReplacedTooEarlyStaysStolen(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putKey("old")
		m.put("hash/ann", "1")
		m.declare()
		m.restart("ba")
		m.putKey("early")
		m.put("hash/ann", "2")
		m.expect("mesh-secret/n1=stolen bundle-key=stolen password/ann=stolen")
		m.restart("b")
		m.expect("bundle-key=stolen password/ann=stolen")
		m.put("hash/ann", "3")
		m.putKey("old")
		m.expect("bundle-key=stolen")
		m.putKey("new")
		m.expect("")
	})
}

func TestMembersAndSitesMustConfirm(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putKey("old")
		m.self.TLSKeyID, m.self.CertificateExpires = "shared", m.now.Add(time.Hour)
		m.others, m.sites = []sealed.Member{{Name: "n2"}}, map[string]string{"ship": "", "shop": ""}
		m.declare()
		m.restart("ba")
		m.restart("b")
		m.expect("mesh-secret/n2=unknown tls-key/n1=stolen tls-certificate=stolen bundle-key=stolen site/ship=stolen site/shop=stolen")

		m.putKey("new")
		m.self.TLSKeyID, m.now, m.sites["ship"] = "new", m.now.Add(2*time.Hour), "it has not reported"
		m.must(m.CloseTheftIfDone(t.Context(), nil))
		m.expect("mesh-secret/n2=unknown site/ship=unknown")
		if warning := m.theftWarning(); !strings.Contains(warning, "mesh-secret (at n2), site (1)") {
			t.Errorf("warning %q", warning)
		}
		m.others[0].SecretIDs, m.others[0].TLSKeyID = m.self.SecretIDs, "not seen at the theft"
		m.expect("tls-key/n2=unknown site/ship=unknown")
		m.must(m.accept("tls-key", "site/ship"))
		m.expect("")

		m.must(m.CloseTheftIfDone(t.Context(), nil))
		m.others[0], m.sites["new"] = sealed.Member{Name: "n2"}, "it has not enrolled"
		if warning := m.theftWarning(); warning != "" {
			t.Errorf("after all was done: %s", warning)
		}
	})
}

func TestAccepting(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putHook("ci", "u", "t")
		if m.accept("url/ci") == nil {
			t.Error("a value was accepted before a theft was declared")
		}
		m.declare()
		for _, ids := range [][]string{nil, {""}, {"mesh-secret"}, {"mesh-secret/n1"}, {"url/ci", "url/typo"}} {
			if m.accept(ids...) == nil {
				t.Errorf("%q was accepted", ids)
			}
		}
		m.must(m.accept("url/ci"))
		m.must(m.accept("url/ci"))
		m.expect("mesh-secret/n1=stolen token/ci=stolen")
		m.declare()
		m.expect("mesh-secret/n1=stolen url/ci=stolen token/ci=stolen")
	})
}

func TestWhatCannotBeComparedStaysOpen(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putKey("old")
		m.declare()
		m.restart("b") // cannot decrypt the record of the theft
		m.putKey("old")
		m.putHook("later", "u", "t")
		m.expect("bundle-key=unknown")
		m.restart("ba")
		m.restart("b")
		m.expect("url/later=stolen token/later=stolen bundle-key=stolen")

		m.restart("c")
		m.declare() // cannot decrypt the values
		m.restart("db")
		m.restart("d")
		m.expect("url/later=unknown token/later=unknown bundle-key=unknown")
	})
}

func TestLaterTheftIsNeitherAcceptedNorClosedWithTheEarlier(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		declareAgain := func() {
			m.now = m.now.Add(time.Minute)
			m.declare()
		}
		m.put("hash/ann", "1")
		m.declare()
		m.onSurvey = declareAgain
		if err := m.accept("password"); !errors.Is(err, oci.ErrConflict) {
			t.Errorf("accepting: %v", err)
		}
		m.restart("ba")
		m.restart("b")
		m.expect("password/ann=stolen")
		m.must(m.accept("password"))
		m.onSurvey = declareAgain
		if err := m.CloseTheftIfDone(t.Context(), nil); !m.IsTheftOpen() {
			t.Errorf("the later theft is closed: %v", err)
		}
	})
}

func TestTheftStaysOpenUntilTheLastCertificateAndMember(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		wantOpen := func(want bool) {
			t.Helper()
			m.must(m.CloseTheftIfDone(t.Context(), nil))
			if m.IsTheftOpen() != want {
				t.Errorf("open is %t", !want)
			}
		}
		m.self.CertificateExpires = m.now.Add(2 * time.Hour)
		m.others = []sealed.Member{{Name: "n2", SecretIDs: m.self.SecretIDs, CertificateExpires: m.now}}
		m.declare()
		m.restart("ba")
		m.restart("b")
		m.put("hash/ann", "readable through n2")
		m.others = nil
		m.now = m.now.Add(time.Hour)
		wantOpen(true)
		m.expect("tls-certificate=stolen password/ann=stolen")
		m.put("hash/ann", "new")
		m.now = m.now.Add(2 * time.Hour)
		m.others = []sealed.Member{{Name: "silent"}}
		wantOpen(true)
		m.others = nil
		wantOpen(false)
		m.put("theft/latest", "{")
		if _, err := m.Status(t.Context()); err == nil {
			t.Error("an unreadable record counts as no theft")
		}
	})
}

type leaderlessStore struct{ settings.Store }

func (leaderlessStore) Sync(context.Context) error { return oci.ErrUnavailable }

// An outdated replica may lack a value that still needs the second secret.
func TestEncryptingAgainNeedsACurrentReplica(t *testing.T) {
	if err := sealed.NewSealer(nil, nil).Reseal(t.Context(), leaderlessStore{}); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("got %v", err)
	}
}

func TestKindThatCannotBeEncryptedAgainIsReported(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		fail := func(settings.Reader) ([]settings.Secret, error) { return nil, errors.New("unreadable") }
		m := newTestMesh(t)
		kinds := []sealed.Kind{{Name: "cookie", Purpose: "c"}, {Name: "first", Purpose: "a", List: fail}, {Name: "second", Purpose: "b", List: fail}}
		if err := sealed.NewSealer(m.sealer, kinds).Reseal(t.Context(), m.store); err == nil || strings.Count(err.Error(), "unreadable") != 2 {
			t.Errorf("got %v", err)
		}
	})
}

func TestValueThatWasUnreadableAtTheTheftStaysUnknown(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t)
		m.putKey("old")
		m.restart("b")
		m.declare()
		m.restart("cb") // the record of the theft stays readable
		m.restart("c")
		m.putKey("old")
		m.expect("bundle-key=unknown")
	})
}
