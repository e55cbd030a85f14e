package retention

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func (m *testMesh) wantText(got any, wants ...string) {
	m.Helper()
	for _, want := range wants {
		if !strings.Contains(fmt.Sprint(got), want) {
			m.Fatalf("got %v, want %q", got, want)
		}
	}
}

func (m *testMesh) wantState(want string) admin.RetentionStatus {
	m.Helper()
	status, err := m.leader().service.RetentionStatus(m.Context())
	m.must(err)
	if status.State != want {
		m.Fatalf("the state is %s, want %s", status.State, want)
	}
	return status
}

func (m *testMesh) confirm(tags int) error {
	_, err := m.leader().service.ConfirmRetention(m.Context(), "ann", admin.RetentionConfirmation{Tags: tags})
	return err
}

// activate sets rules, and waits out their hour.
func (m *testMesh) activate(rules ...string) {
	m.Helper()
	m.setRules(rules...)
	m.pass()
	m.advance(time.Hour)
	m.pass()
}

func TestInvalidRules(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		for rule, want := range map[string]string{
			`{newest: 5}`:         "repositories: must have",
			`{repositories: [A]}`: "not a pattern of repositories",
			`{repositories: [a], tags: ["^v[0-9]+$"]}`:           "not a pattern of tags",
			`{repositories: [a], tags: [".*"]}`:                  "not regular expressions",
			`{repositories: [a], tags: [], newest: 1}`:           "tags: must not be empty",
			`{repositories: [a], tags: , newest: 1}`:             "tags: must not be empty",
			`{repositories: [a], newest: 0, for: 1d}`:            "newest: must not be empty or 0",
			`{repositories: [a], newest: -1}`:                    "from 1 to 1000",
			`{repositories: [a], for: 14}`:                       "positive duration",
			`{repositories: [a], for: -1h}`:                      "positive duration",
			`{repositories: [a], for: 6m}`:                       "m stands for minutes",
			`{repositories: [a], untagged: 1h}`:                  "at least 24h",
			`{repositories: [a], tags: [b], untagged: 7d}`:       "only for a rule without tags",
			`{repositories: [a], for: 1d, ignore: [pins]}`:       "none of pulls, lastImage, repositoryPins",
			`{repositories: [a], newest: 1, except: ["latest"]}`: "unknown field",
		} {
			_, _, err := m.applyWith("retention:\n- "+rule, settings.ApplyOptions{})
			m.wantText(err, want, "line 2")
		}
		_, _, err := m.applyWith(`retention: []`, settings.ApplyOptions{})
		m.must(err)
	})
}

// TestChangeOfRules follows rules from the dry run to their first deletions.
func TestChangeOfRules(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		shared := m.push("app", "pr-1", "v1")
		m.push("app", "bulk")
		m.push("app", "pinned")
		m.push("app", "fixed")
		signed := m.push("app", "pr-2", "pr-2b")
		signature := oci.ReferrersTag(signed) + ".sig"
		m.push("app", signature)
		m.push("app", "pr-3")
		m.push("up.example/app", "1")
		const document = `retention: [{repositories: [ap]}, {repositories: ["**"], tags: ["v*"], for: 14d}, {repositories: ["**"], newest: 2, ignore: [repositoryPins]}]`

		_, result, err := m.applyWith(document, settings.ApplyOptions{DryRun: true})
		m.must(err)
		m.wantText(result.Warnings, "2 of 9 tags in 1 repository, whose images hold up to 102 B", "pinned tags would be deleted: app:bulk", "pins keep 1 tag",
			"would be deleted: app:pr-1", "--confirm-deletions 2", "rule 1 applies to no tag")
		for _, number := range []int{0, 1, 1000} {
			_, _, err = m.applyWith(document, settings.ApplyOptions{ConfirmedDeletions: number})
			m.wantText(err, "--confirm-deletions 2")
		}
		m.wantState(admin.RetentionOff)
		_, _, err = m.applyWith(document, settings.ApplyOptions{ConfirmedDeletions: 2})
		m.must(err)

		service := m.leader().service
		reasons, err := service.ExplainTags("app", m.tags("app"))
		m.must(err)
		for tag, want := range map[string]string{
			"pr-3": "newest (the rule keeps 2), rule 3", "pr-2b": "2nd newest (the rule keeps 2), rule 3", "pr-1": "eligible for deletion, rule 3", "fixed": "immutable", "pinned": "pinned for zone berlin",
			"v1": "kept until 2030-01-15 00:00 UTC, rule 2", signature: "deleted with its image",
		} {
			if got := reasons[tag].Reason; got != want {
				t.Errorf("%s: got %q, want %q", tag, got, want)
			}
		}

		service.RunIfDue(t.Context())
		m.advance(59 * time.Minute)
		if changes, _, err := m.applyWith(document, settings.ApplyOptions{}); err != nil || changes != "" {
			t.Fatalf("the same document again: %q, %v", changes, err)
		}
		m.pass()
		m.wantState(admin.RetentionWaiting)
		m.wantTags("app", "bulk fixed pinned pr-1 pr-2 pr-2b pr-3 "+signature+" v1")
		m.advance(2 * time.Minute)
		service.RunIfDue(t.Context())
		m.wantTags("app", "fixed pinned pr-2 pr-2b pr-3 "+signature+" v1")
		m.wantState(admin.RetentionActive)

		history, err := m.leader().HistoryHere(t.Context(), 2, nil)
		m.must(err)
		for _, change := range history {
			if change.By != "retention" || change.Kind != metadata.TagRemoved || (change.Tags[0] == "pr-1" && change.Before != shared) {
				t.Errorf("the history has %+v", change)
			}
		}
		if stats, _ := service.Stats(); stats.Removed != 2 || stats.LastPass == 0 {
			t.Errorf("the statistics are %+v", stats)
		}
	})
}

// TestGuard: an unattended change, a leap of all clocks and a restore need a confirmation, and a burst
// of ordinary pushes does not.
func TestGuard(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		pushMany := func(prefix string) {
			for i := range 12 {
				m.push("app", fmt.Sprint(prefix, i))
			}
		}
		pushMany("pr-")
		m.activate(`{repositories: [app], tags: ["pr-*"], newest: 1}`, `{repositories: [app], for: 30d, ignore: [pulls]}`)
		m.wantState(admin.RetentionHeld)
		m.wantText(m.leader().service.Warnings(), "11 tags")
		m.wantText(m.confirm(3), "11 of 12 tags")
		m.must(m.confirm(11))
		m.pass()
		m.wantTags("app", "pr-11")

		pushMany("pr-a")
		m.pass()
		m.wantTags("app", "pr-a11")

		pushMany("v")
		backup, err := m.leader().Backup(t.Context())
		m.must(err)
		defer backup.Close()
		m.advance(100 * day)
		m.pass()
		m.wantState(admin.RetentionHeld)
		m.advance(-99 * day)
		m.pass()
		if due := m.wantState(admin.RetentionActive).Due; due != 0 || len(m.tags("app")) != 13 {
			t.Fatalf("after the clocks were corrected, %d tags are due, and %d left", due, len(m.tags("app")))
		}

		restored := newTestMesh(t, 1)
		restored.advance(200 * day)
		restored.must(restored.leader().Restore(t.Context(), backup, restored.now()))
		restored.wantState(admin.RetentionWaiting)
		restored.pass()
		restored.must(restored.confirm(restored.wantState(admin.RetentionHeld).Due))
		restored.pass()
		if n := len(restored.tags("app")); n != 13 {
			t.Fatalf("%d tags are left within an hour of the restore", n)
		}
		restored.advance(time.Hour)
		restored.pass()
		restored.wantTags("app", "pr-a11")
	})
}

// TestUntaggedImages: each repository has its own retention, and signatures go with their image.
func TestUntaggedImages(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		n := m.leader()
		m.must(n.SetPolicy(t.Context(), metadata.Policy{UntaggedAfter: 30 * day}))
		images := map[string]digest.Digest{}
		for _, repo := range []string{"app", "release", "archive", "up.example/app"} {
			images[repo] = m.push(repo)
			m.push(repo, "latest") // so that the other is not the last image
		}
		atSite := m.push("app")
		m.atSite[atSite] = true
		signature := m.push("app", oci.ReferrersTag(images["app"])+".sig")
		elsewhere := oci.ReferrersTag(digest.FromString("an image of another repository")) + ".sig"
		m.push("app", elsewhere)
		expire := func(wantLeft string) {
			t.Helper()
			for range 2 { // an attachment expires in the pass after its image
				m.retry(func() error { _, err := n.Expire(t.Context()); return err })
			}
			for repo, d := range images {
				if m.hasManifest(repo, d) != strings.Contains(" "+wantLeft+" ", " "+repo+" ") {
					t.Fatalf("%s has its image: %v; want it only in %s", repo, m.hasManifest(repo, d), wantLeft)
				}
			}
		}

		m.advance(8 * day)
		m.setRules(`{repositories: [release]}`, `{repositories: [archive], untagged: forever}`, `{repositories: ["**"], untagged: 7d}`)
		m.pass()
		expire("app release archive up.example/app")
		m.advance(time.Hour)
		m.pass()
		if stored, err := n.ManifestHere("app", images["app"]); err != nil || !stored.Stale {
			t.Fatalf("before it expires, the image is not hidden from pushes: %v", err)
		}
		expire("release archive up.example/app")
		m.wantTags("app", "latest "+elsewhere)
		if m.hasManifest("app", signature) || !m.hasManifest("app", atSite) {
			t.Fatal("the signature is left, or the image of a site is gone")
		}
		m.advance(30 * day)
		expire("archive")
	})
}

// TestWrongClock: a leader whose clock the voters do not confirm deletes nothing.
func TestWrongClock(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 3)
		m.push("app", "1")
		m.activate(`{repositories: [app], for: 30d, ignore: [lastImage]}`)
		n := m.leader()
		n.skew.Store(int64(31 * day))
		if err := n.service.runPass(t.Context()); !errors.Is(err, oci.ErrUnavailable) {
			t.Fatalf("got %v, want the clock to be refused", err)
		}
		m.wantTags("app", "1")
	})
}
