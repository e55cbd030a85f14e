package webhook

import (
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// edit returns the changes and the warnings, or the error, of editing the webhook a.
func (n *testNode) edit(edit admin.WebhookEdit) string {
	applied, err := n.Edit(n.mesh.Context(), "ann", "a", edit)
	if err != nil {
		return "error: " + err.Error()
	}
	return applied.Changes + strings.Join(applied.Warnings, "\n")
}

func (n *testNode) replay(replay admin.WebhookReplay) admin.WebhookReplayed {
	n.mesh.Helper()
	replayed, err := n.Replay(n.mesh.Context(), "ann", "a", replay)
	n.mesh.must(err)
	return replayed
}

func TestEditKeepsTheSecretForItsServer(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a := m.newNode("a")
		a.add(admin.Webhook{Name: "a", URL: "https://a.invalid/hunter2", Secret: "key", Tags: []string{"v*"}})
		for _, row := range []struct {
			edit              admin.WebhookEdit
			says, url, secret string
		}{
			{admin.WebhookEdit{Batch: new(2)}, "+ webhook a: https://a.invalid/***, tags v*, batches of 2\n", "https://a.invalid/hunter2", "key"},
			{admin.WebhookEdit{URL: new("https://a.invalid/next")}, "new URL, tags v*", "https://a.invalid/next", "key"},
			{admin.WebhookEdit{URL: new("https://b.invalid/next")}, "error: the stored secret", "https://a.invalid/next", "key"},
			{admin.WebhookEdit{URL: new("https://a.invalid.example/next")}, "error: the stored secret", "https://a.invalid/next", "key"},
			{admin.WebhookEdit{URL: new("https://a.invalid:8443/next")}, "error: the stored secret", "https://a.invalid/next", "key"},
			{admin.WebhookEdit{URL: new("http://a.invalid/next")}, "error: the stored secret", "https://a.invalid/next", "key"},
			{admin.WebhookEdit{URL: new("")}, "error: the webhook a needs a URL", "https://a.invalid/next", "key"},
			{admin.WebhookEdit{URL: new("https://b.invalid"), Secret: new("key")}, "new secret", "https://b.invalid", "key"},
			{admin.WebhookEdit{Secret: new("next")}, "new secret", "https://b.invalid", "next"},
			{admin.WebhookEdit{Secret: new("")}, "- webhook a: secret\n", "https://b.invalid", ""},
			{admin.WebhookEdit{URL: new("https://ann:hunter2@b.invalid")}, "new URL", "https://ann:hunter2@b.invalid", ""},
			{admin.WebhookEdit{URL: new("https://b.invalid/***")}, "", "https://ann:hunter2@b.invalid", ""},
			{admin.WebhookEdit{URL: new("https://b.invalid/next")}, "had a user and a password", "https://b.invalid/next", ""},
			{admin.WebhookEdit{URL: new("https://c.invalid")}, "+ webhook a: https://c.invalid,", "https://c.invalid", ""},
		} {
			got := a.edit(row.edit)
			h, err := a.store.find(a.cfg.Settings, "a")
			m.must(err)
			if url, secret, err := a.store.unseal(h); !strings.Contains(got, row.says) || strings.Contains(got, "hunter2") || err != nil || url != row.url || secret != row.secret {
				t.Errorf("want %q: %q, with %s and the secret %q, %v", row.says, got, url, secret, err)
			}
		}
	})
}

func TestChangeOfTheSecretLeavesTheRestOfTheWebhook(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a := m.newNode("a")
		a.add(admin.Webhook{Name: "a", URL: "https://a.invalid", Secret: "key"})
		before, err := a.store.find(a.cfg.Settings, "a")
		m.must(err)

		for _, secret := range []string{"next", ""} {
			applied, err := a.Edit(t.Context(), "bob", "a", admin.WebhookEdit{URL: new("https://a.invalid/path"), Secret: &secret})
			m.must(err)
			if isRemoved := strings.Contains(applied.Changes, "- webhook a: secret"); isRemoved != (secret == "") || !applied.Everywhere {
				t.Errorf("setting the secret %q: got %+v, want it applied everywhere, and called a removal only if it is empty", secret, applied)
			}

			// A new ID would lose the webhook's place in the history.
			after, err := a.store.find(a.cfg.Settings, "a")
			m.must(err)
			if after.ID != before.ID || after.URLBy != "bob" {
				t.Errorf("after setting the secret %q, the ID is %q and the URL is by %q; want %q and bob", secret, after.ID, after.URLBy, before.ID)
			}
		}
	})
}

func TestSecondAddKeepsWhatItOmits(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a := m.newNode("a")
		narrow := admin.Webhook{Name: "a", URL: "https://a.invalid", Secret: "key", Repositories: []string{"release/**"}, Tags: []string{"v*"}, Format: admin.FormatDistribution, Zone: "east"}
		if got := append(a.add(narrow), a.add(narrow)...); len(got) > 0 {
			t.Errorf("nothing is dropped: %q", got)
		}

		a.add(admin.Webhook{Name: "a", Batch: 2})
		want := narrow
		want.Batch = 2
		want.Secret = ""
		h, err := a.store.find(a.cfg.Settings, "a")
		m.must(err)
		if !reflect.DeepEqual(h.Webhook, want) || h.SealedSecret == nil {
			t.Errorf("adding it with a batch leaves %+v, want %+v with its secret", h.Webhook, want)
		}

		for _, url := range []string{"https://b.invalid", "https://a.invalid:8443", "http://a.invalid"} {
			_, err := a.Add(t.Context(), "ann", admin.Webhook{Name: "a", URL: url}, admin.WebhookEdit{URL: &url})
			if !strings.Contains(fmt.Sprint(err), "not used for another server") {
				t.Errorf("adding it with %s returns %v, want a refusal to keep the secret", url, err)
			}
		}

		clearing := admin.WebhookEdit{Repositories: []string{}, Tags: []string{}, Zone: new("")}
		done, err := a.Add(t.Context(), "ann", admin.Webhook{Name: "a"}, clearing)
		m.must(err)
		got := strings.Join(done.Warnings, "\n")
		for _, want := range []string{"gets events outside repositories [release/**] and tags [v*]", "outside zone east"} {
			if !strings.Contains(got, want) {
				t.Errorf("%q lacks %q", got, want)
			}
		}
	})
}

// TestRepairAfterRestore: the webhook keeps its filters, and gets only the changes since the restore, until
// a replay asks for more.
func TestRepairAfterRestore(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		old := newMesh(t)
		r := old.newReceiver()
		old.newNode("a").add(admin.Webhook{Name: "a", URL: r.URL + "/path", Secret: "key", Tags: []string{"v*"}})
		old.push("app", "one", "v1", "pr-1", "v2")
		m := newMesh(t)
		restore(old, m)
		a := m.start("a", withKeys(2))
		m.await("the sender's mark", func() bool {
			cursors, err := m.catalog.Cursors()
			return err == nil && len(cursors) == 1
		})
		m.push("app", "one", "pr-2", "v3")
		if got := a.edit(admin.WebhookEdit{Secret: new("key")}); !strings.Contains(got, "stays stalled") {
			t.Errorf("without the URL: %s", got)
		}
		if _, err := a.Replay(t.Context(), "ann", "a", admin.WebhookReplay{From: 1}); err == nil {
			t.Error("a stalled webhook is replayed")
		}
		if got := a.edit(admin.WebhookEdit{URL: new(r.URL + "/path")}); !strings.Contains(got, "leaves out 2 events") || !strings.Contains(got, "flotilla webhook replay a --from 1") {
			t.Errorf("with the URL: %s", got)
		}
		if got := r.expect("tagged app:v3")[0]; got.request.Header.Get("X-Signature") == "" {
			t.Errorf("request with %v", got.request.Header)
		}
		a.replay(admin.WebhookReplay{From: 1})
		r.expect("tagged app:v3", "tagged app:v1", "tagged app:v2")
	})
}

// TestRepairByReplacementSendsNoOldChange, although it drops the filter and no sender has run.
func TestRepairByReplacementSendsNoOldChange(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		r := m.newReceiver()
		m.newNode("a").add(admin.Webhook{Name: "a", URL: r.URL, Secret: "key", Tags: []string{"v*"}})
		m.push("app", "one", "v1", "pr-1")
		repair := admin.WebhookEdit{URL: &r.URL, Secret: new("key"), Tags: []string{}}
		_, err := m.newNode("a", withKeys(2)).Add(t.Context(), "ann", admin.Webhook{Name: "a", URL: r.URL}, repair)
		m.must(err)
		m.start("a", withKeys(2))
		m.push("app", "one", "new")
		r.expect("tagged app:new")
	})
}

func TestReplay(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		m.push("app", "one", "v1", "other")
		a.add(admin.Webhook{Name: "a", URL: r.URL, Tags: []string{"v*"}})
		r.answer(http.StatusBadRequest)
		m.push("app", "one", "v2")
		a.awaitStatus("a skipped event", func(s admin.WebhookStatus) bool { return s.Skipped == 1 && s.Pending == 0 })
		r.answer(http.StatusOK)
		m.push("app", "one", "v3")
		r.expect("tagged app:v3")

		for since, want := range map[time.Time]int{time.Now().Add(-24 * time.Hour): 3, time.Now().AddDate(500, 0, 0): 0} {
			if got := a.replay(admin.WebhookReplay{Since: since, DryRun: true}); got.Events != want {
				t.Errorf("dry run since %s: %+v", since, got)
			}
		}
		if got := a.replay(admin.WebhookReplay{From: 2}); got.Events != 2 || got.From != 3 {
			t.Errorf("replayed %+v", got)
		}
		r.expect("tagged app:v3", "tagged app:v2")
		m.await("the newest event after the skipped one", func() bool { return r.all()[len(r.all())-1].Data.Tag == "v3" })

		a.awaitState(admin.WebhookCurrent)
		a.crash()
		a.edit(admin.WebhookEdit{Registry: new("next.example")})
		if s := a.awaitState(admin.WebhookCurrent); s.Skipped != 1 {
			t.Errorf("an edit after the replay: %+v", s)
		}
		a.replay(admin.WebhookReplay{From: 1})
		a.replay(admin.WebhookReplay{From: 4})
		if s := a.awaitState(admin.WebhookSending); s.Pending != 3 {
			t.Errorf("after two replays: %+v", s)
		}
		for from, want := range map[uint64]string{1: "", 3: "1 earlier pending event from sequence 1", 4: "2 earlier pending events from sequence 1", 5: "3 earlier"} {
			got := strings.Join(a.replay(admin.WebhookReplay{From: from}).Warnings, "")
			if !strings.Contains(got, want) || (got == "") != (want == "") {
				t.Errorf("a replay from %d with three pending events warns %q, want %q", from, got, want)
			}
		}
		if s := a.awaitState(admin.WebhookSending); s.Pending != 3 {
			t.Errorf("after replays from later events: %+v, want 3 pending events", s)
		}
		a.trimmed.Store(2)
		if got := a.replay(admin.WebhookReplay{From: 1, DryRun: true}); len(got.Warnings) != 1 {
			t.Errorf("with a trimmed history: %+v", got)
		}
	})
}

func TestRolloutIsOutlasted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.newNode("a"), m.newReceiver()
		a.add(admin.Webhook{Name: "a", URL: r.URL})
		d, sequence := a.newSender(), uint64(0)
		// attempts returns after how many answers a new event is skipped, or 0 if it is kept.
		attempts := func(status int) int {
			sequence++
			for i := range 10 {
				if pause, _ := d.recordFailure([]event{{change: metadata.NameChange{Number: sequence}}}, outcome{status: status, failure: "refused"}); pause == 0 {
					return i + 1
				}
			}
			return 0
		}
		expect := func(when string, status, want int) {
			t.Helper()
			if got := attempts(status); got != want {
				t.Errorf("%s: %d is skipped after %d answers, want %d", when, status, got, want)
			}
		}
		passTime := func() { d.cursor.RefusedSince = d.cursor.RefusedSince.Add(-time.Hour) }
		for _, status := range []int{401, 403, 404} {
			expect("at first", status, 0)
		}
		passTime()
		expect("after an hour", 404, maxRefusals)
		expect("the next event", 404, maxRefusals)
		expect("in an outage", 503, 0)
		expect("after the outage", 404, 0)

		passTime()
		expect("after another hour", 404, maxRefusals)
		d.cursor.LastLoss = d.cursor.LastLoss.Add(-time.Hour)
		d.recordDelivery(1)
		expect("after a late recovery", 404, 0)

		passTime()
		expect("after a third hour", 404, maxRefusals)
		d.recordDelivery(1)
		expect("once the receiver has refused a single event", 404, maxRefusals)
		expect("with another status", 401, 0)
	})
}

func TestContentType(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.newNode("a"), m.newReceiver()
		r.setRespond(func(w http.ResponseWriter, req *http.Request, _ cloudEvent) bool {
			if req.Header.Get("Content-Type") != "application/json" {
				w.WriteHeader(http.StatusUnsupportedMediaType)
			}
			return true
		})
		for _, format := range []string{admin.FormatCloudEvents, admin.FormatDistribution} {
			a.add(admin.Webhook{Name: "a", URL: r.URL, Format: format})
			a.edit(admin.WebhookEdit{ContentType: new("")})
			if got, err := a.Test(t.Context(), "ann", "a"); err != nil || !strings.Contains(got.Error, "--content-type application/json") {
				t.Errorf("%s: %+v, %v", format, got, err)
			}
			a.edit(admin.WebhookEdit{ContentType: new(admin.ContentTypeJSON)})
			if got, err := a.Test(t.Context(), "ann", "a"); err != nil || !got.Delivered {
				t.Errorf("%s as JSON: %+v, %v", format, got, err)
			}
		}
	})
}
