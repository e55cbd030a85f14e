package retention

import (
	"context"
	"encoding/hex"
	"errors"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

var errUnreadable = errors.New("unreadable")

// failingInputs makes one read of a Service fail: of the tags, the protection, a pin, the sites or the pulls.
type failingInputs struct {
	Catalog
	readsLeft int // before the one that fails
}

func (f *failingInputs) countRead() error {
	f.readsLeft--
	if f.readsLeft == -1 {
		return errUnreadable
	}
	return nil
}

func (f *failingInputs) ViewTags(fn func(*metadata.TagView) error) error {
	if err := f.countRead(); err != nil {
		return err
	}
	return f.Catalog.ViewTags(fn)
}

func (f *failingInputs) attachTo(s *Service) {
	sound := s.cfg
	f.Catalog = sound.Catalog
	s.cfg.Catalog = f
	s.cfg.CollectPulls = func(context.Context) ([]string, error) { return nil, f.countRead() }
	s.cfg.SiteImages = func(ctx context.Context) (siteFilter, error) {
		isAtSite, err := sound.SiteImages(ctx)
		return isAtSite, errors.Join(err, f.countRead())
	}
	s.cfg.Protection = func(from settings.Reader) (deletion.Protection, error) {
		p, err := sound.Protection(from)
		p.Pins[0].SelectTags = func(*metadata.TagView, string) (func(string) bool, error) {
			return func(string) bool { return false }, f.countRead()
		}
		return p, errors.Join(err, f.countRead())
	}
}

// failEachRead calls act with a Service whose first read fails, then with one whose second does, and so on. act reports
// whether it has succeeded, which it must do only once no read fails.
func (m *testMesh) failEachRead(what string, act func(*Service) bool) {
	m.Helper()
	for reads := 0; ; reads++ {
		s := m.newService()
		inputs := &failingInputs{readsLeft: reads}
		inputs.attachTo(s)
		hasSucceeded := act(s)
		if hasFailed := inputs.readsLeft < 0; hasSucceeded == hasFailed {
			m.Fatalf("%s: read %d has failed: %t; the action has succeeded: %t", what, reads, hasFailed, hasSucceeded)
		}
		if hasSucceeded {
			return
		}
	}
}

func TestNothingGoesAfterAFailedRead(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], newest: 1, untagged: 2d}`)
		untagged := m.push("app")
		m.advance(3 * day)
		m.push("app", "old")
		m.push("app", "new")
		m.failEachRead("the period", func(s *Service) bool { return s.KeepUntagged("app") > 0 })
		m.failEachRead("a client's read", func(s *Service) bool { return !s.MustStay("app", untagged) })
		m.failEachRead("the expiry", func(s *Service) bool {
			rules, err := s.PrepareExpiry(m.Context())
			m.must(err)
			return rules.Shortest > 0 && !rules.IsHeld(metadata.Candidate{Repo: "app", Digest: untagged})
		})
		m.failEachRead("the pass", func(s *Service) bool {
			m.wantTags("app", "new old")
			s.RunIfDue(m.Context())
			return s.failures.Load() == 0
		})
		m.wantTags("app", "new")
	})
}

// damageRecords restarts the only node after catalogtest.DamageRecords.
func (m *testMesh) damageRecords(prefix string) {
	n := m.nodes[0]
	n.stop()
	catalogtest.DamageRecords(m.TB, n.dir, prefix)
	n.start()
}

func TestNothingGoesBesideADamagedRecord(t *testing.T) {
	for name, prefix := range map[string]string{"a manifest": "\x10app\x00m", "its age": "\x10app\x00u", "its last pull": "\x0capp\x00"} {
		t.Run(name, func(t *testing.T) {
			runOnOneNode(t, func(m *testMesh) {
				m.activate(`{repositories: [app], untagged: 2d}`)
				older := m.push("app")
				m.pull("app", older)
				m.push("app")
				m.advance(10 * day)
				m.damageRecords(prefix)
				s := m.newService()
				p := m.snapshot().policy

				_, surveyErr := s.surveyRepository(p, "app", m.now())
				lastErr := m.leader().ViewTags(func(view *metadata.TagView) error {
					j, err := p.newUntaggedJudge(view, "app")
					m.must(err)
					findNone := func(untaggedJudge) ([]digest.Digest, error) { return nil, nil }
					if _, err := j.mustStay(older, m.now(), findNone); err == nil {
						m.Error("the search for reasons succeeds, want an error")
					}
					_, err = j.findLastImages()
					return err
				})

				if mustStay := s.MustStay("app", older); !mustStay || surveyErr == nil || lastErr == nil {
					m.Errorf("the older image stays: %t, the survey gives %v and the search for the last image %v; want it kept, and errors", mustStay, surveyErr, lastErr)
				}
			})
		})
	}
}

func TestNothingIsConfirmedAfterAFailedRead(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.push("app", "old")
		m.push("app", "new")
		m.activate(`{repositories: [app], newest: 1}`)
		m.failEachRead("the confirmation", func(s *Service) bool {
			m.wantState(admin.RetentionHeld)
			_, err := s.ConfirmRetention(m.Context(), "ann", admin.RetentionConfirmation{Tags: 1})
			return !errors.Is(err, errUnreadable)
		})
		m.failEachRead("the progress", func(s *Service) bool {
			m.wantState(admin.RetentionWaiting)
			next := m.snapshot().progress
			next.IsActive = true
			return s.storeProgress(m.Context(), m.snapshot(), next) == nil
		})
	})
}

func TestInvalidStoredRulesStopThePass(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		s := m.newService()
		record := rulesRecord{Rules: []admin.RetentionRule{{Repositories: []string{"app"}, Newest: 1, For: "a year"}}}
		_, err := settings.Update(m.Context(), s.cfg.Settings, "", func(p *settings.Plan) error { return rulesTable().Put(p, rowID, record) })
		m.must(err)
		m.wantText(s.runPass(m.Context()), "read the retention rules: retention[0].for")
	})
}

func TestUndecodableRulesStopThePassUntilTheyAreReplaced(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		s := m.newService()
		_, err := s.cfg.Settings.Change(m.Context(), "", settings.Change{Key: rulesTable().Prefix + rowID, Value: []byte(`{"rules":1}`)})
		m.must(err)
		m.wantText(s.runPass(m.Context()), "cannot read the stored lists of retention rules")

		m.setRules(`{repositories: [app], newest: 1}`)
		m.must(s.runPass(m.Context()))
	})
}

func TestCancelledSurveyIsNotComplete(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.push("a", "1")
		m.push("b", "1")
		ctx, cancel := context.WithCancel(m.Context())
		defer cancel()
		err := m.newService().surveyMesh(ctx, m.snapshot().policy, time.Time{}, func(repoSurvey) error {
			cancel()
			return nil
		})
		m.wantText(err, context.Canceled.Error())
	})
}

func TestRulesForTagsAloneDoNotNeedTheImagesOfSites(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], newest: 1}`)
		m.push("app", "old")
		m.push("app", "new")
		s := m.newService()
		s.cfg.SiteImages = func(context.Context) (siteFilter, error) { return nil, errUnreadable }
		m.must(s.runPass(m.Context()))
		m.wantTags("app", "new")
	})
}

// hookedStore calls beforeChange before each write, and fails with its error.
type hookedStore struct {
	settings.Store
	beforeChange func(actor string) error
}

func (s hookedStore) Change(ctx context.Context, actor string, changes ...settings.Change) (everywhere bool, _ error) {
	if err := s.beforeChange(actor); err != nil {
		return false, err
	}
	return s.Store.Change(ctx, actor, changes...)
}

func TestFailedWriteOfTheProgressIsNoConflict(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		m.pass()
		m.advance(time.Hour)
		s := m.newService()
		s.cfg.Settings = hookedStore{s.cfg.Settings, func(string) error { return oci.ErrUnavailable }}

		if err := s.runPass(m.Context()); !errors.Is(err, oci.ErrUnavailable) {
			m.Errorf("a pass that cannot store the end of the wait gives %v, want the error of the write", err)
		}
	})
}

func TestCancellationIsNoFailure(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.activate(`{repositories: [app], untagged: 2d}`)
		ctx, cancel := context.WithCancel(m.Context())
		defer cancel()
		s := m.newService()
		s.cfg.SiteImages = func(context.Context) (siteFilter, error) {
			cancel()
			return nil, ctx.Err()
		}

		s.RunIfDue(ctx)
		_, err := s.PrepareExpiry(ctx)

		if got := s.failures.Load(); got != 0 {
			m.Errorf("a cancelled pass counts as %d failures, want none", got)
		}
		if !errors.Is(err, context.Canceled) {
			m.Errorf("a cancelled preparation of the expiry gives %v, want the cancellation", err)
		}
	})
}

func TestRulesCanBeRemovedWhileTagsAreUnreadable(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		m.setRules(`{repositories: [app], newest: 1}`)
		s := m.newService()
		s.cfg.Catalog = &failingInputs{Catalog: s.cfg.Catalog}

		_, err := m.applyTo(s, `retention: []`)

		if err != nil || s.HasRules() {
			m.Errorf("the removal gives %v, and rules are left: %t; want success", err, s.HasRules())
		}
	})
}

// The repository has a tag, so the search for its last image does not read the damaged record again.
func TestListOfUntaggedImagesIsNeverPartial(t *testing.T) {
	// rawDigest is the form of a digest in keys.
	rawDigest := func(m *testMesh, d digest.Digest) string {
		hash, err := hex.DecodeString(d.Encoded())
		m.must(err)
		return "\x01" + string(hash)
	}
	for name, prefix := range map[string]string{
		"the age of an image":         "\x10app\x00u",
		"its last pull":               "\x0capp\x00",
		"its blocked copy, elsewhere": "\x10other\x00m",
	} {
		t.Run(name, func(t *testing.T) {
			runOnOneNode(t, func(m *testMesh) {
				m.setRules(`{repositories: [app], untagged: 2d}`)
				m.push("app", "latest")
				readLast := max(m.push("app"), m.push("app"))
				m.pull("app", readLast)
				m.block(m.put("other", oci.Manifest{MediaType: m.types.Image, Digest: readLast, Size: 2}), "other")
				m.damageRecords(prefix + rawDigest(m, readLast))
				p := m.snapshot().policy
				p.protection.Pins = nil // they would make the search for reasons read the blocks too

				err := m.leader().ViewTags(func(view *metadata.TagView) error {
					j, err := p.newUntaggedJudge(view, "app")
					m.must(err)
					_, err = j.listImages()
					return err
				})

				if err == nil {
					m.Error("the images are listed beside a damaged record, want an error")
				}
			})
		})
	}
}
