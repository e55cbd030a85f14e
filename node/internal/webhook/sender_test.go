package webhook

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

var allEvents = []string{admin.EventTagged, admin.EventUntagged, admin.EventDeleted}

func TestEventsDescribeEachChange(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		m.push("app", "one", "before")
		a.add(admin.Webhook{Name: "all", URL: strings.Replace(r.URL, "//", "//bob:pass@", 1) + "/in?type=x", Secret: "key", SecretHeader: "X-Webhook-Secret", Events: allEvents})
		one := m.push("app", "one", "v1") // a new tag on an old image
		two := m.push("app", "two", "v1")
		m.push("app", "two", "v1") // changes nothing
		m.push("app", "signature", oci.AttachmentTags(two)[0])
		m.push("docker.io/library/alpine", "mirrored", "3")
		m.must(m.catalog.SetTags(t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "stable", Digest: two}}))
		_, err := m.catalog.DeleteTag(t.Context(), "app", "before")
		m.must(err)
		_, err = m.catalog.DeleteManifest(t.Context(), "app", one)
		m.must(err)
		events := r.expect("tagged app:v1", "tagged app:v1", "tagged docker.io/library/alpine:3", "tagged app:stable", "untagged app:before", "deleted app@"+one.String())

		moved := events[1]
		want := eventData{Registry: "registry.example", Repository: "app", Tag: "v1", Digest: two, PreviousDigest: one, MediaType: oci.TypeImage, Size: 3, Account: "ann", Sequence: 3}
		if moved.Data != want || events[4].Data.Digest != one {
			t.Errorf("data %+v, want %+v; untagged: %+v", moved.Data, want, events[4].Data)
		}
		mac := hmac.New(sha256.New, []byte("key"))
		mac.Write(moved.body)
		h := moved.request.Header
		if user, password, _ := moved.request.BasicAuth(); user != "bob" || password != "pass" || moved.request.RequestURI != "/in?type=x" ||
			h.Get("X-Signature") != "sha256="+hex.EncodeToString(mac.Sum(nil)) || h.Get("X-Webhook-Secret") != "key" {
			t.Errorf("request for %s with %v", moved.request.RequestURI, h)
		}
	})
}

func TestDuplicateFromAnotherNodeIsRecognizable(t *testing.T) {
	e := event{change: metadata.NameChange{Number: 7, Time: time.Now(), Repository: "app"}, kind: admin.EventUntagged, tag: "v1"}
	var got [2]cloudEvent
	for i, address := range []string{"node-a:5000", "node-b:5000"} {
		body, _, err := New(Config{PublicAddress: address}).encodeEvents(&hook{}, []event{e}, 0)
		if err != nil || json.Unmarshal(body, &got[i]) != nil {
			t.Fatalf("%s: %v", body, err)
		}
	}
	if got[0].Source != got[1].Source || got[0].ID != got[1].ID {
		t.Errorf("events %+v", got)
	}
}

func TestFilter(t *testing.T) {
	signature := "sha256-" + strings.Repeat("0", 64) + ".sig"
	for _, test := range []struct {
		hook      admin.Webhook
		kind      metadata.ChangeKind
		repo, tag string
		want      int
	}{
		{admin.Webhook{}, metadata.TagRemoved, "app", "v1", 0},
		{admin.Webhook{Repositories: []string{"team/**"}}, metadata.TagSet, "team/a/b", "v1", 1},
		{admin.Webhook{Repositories: []string{"team/**"}}, metadata.TagSet, "teams/a", "v1", 0},
		{admin.Webhook{Repositories: []string{"Hub.example:5000/**"}}, metadata.TagSet, "hub.example_5000/a", "v1", 1},
		{admin.Webhook{Tags: []string{"v*", "latest"}}, metadata.TagSet, "app", "latest", 1},
		{admin.Webhook{Tags: []string{"v*", "latest"}}, metadata.TagSet, "app", "pr-1", 0},
		{admin.Webhook{Tags: []string{"*"}}, metadata.TagSet, "app", signature, 0},
		{admin.Webhook{Tags: []string{"sha256-*.sig"}}, metadata.TagSet, "app", signature, 1},
		{admin.Webhook{Tags: []string{"*"}, Events: allEvents}, metadata.ManifestDeleted, "app", "", 0},
	} {
		test.hook.Name = "a"
		spec, err := normalize(test.hook, nil)
		if err != nil {
			t.Fatal(err)
		}
		f, _ := newFilter(spec) // normalize has checked it
		change := metadata.NameChange{Number: 1, Time: time.Now(), Kind: test.kind, Repository: test.repo, Tags: strings.Fields(test.tag)}
		if got, _ := (&hook{filter: f}).eventsOf(change, 0); len(got) != test.want {
			t.Errorf("%+v: %d events", test, len(got))
		}
	}
}

// TestImageWithManyTagsIsDeleted: each tag gets an event, and a new sender continues among them.
func TestImageWithManyTagsIsDeleted(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		var tags, want []string
		for i := range 20 {
			tags, want = append(tags, fmt.Sprintf("v%02d", i)), append(want, fmt.Sprintf("deleted app:v%02d", i))
		}
		r.setRespond(func(w http.ResponseWriter, _ *http.Request, e cloudEvent) bool {
			if e.Data.Tag == "v17" {
				w.WriteHeader(http.StatusBadGateway)
			}
			return e.Data.Tag != "v17"
		})
		a.add(admin.Webhook{Name: "gone", URL: r.URL, Events: []string{admin.EventDeleted}})
		_, err := m.catalog.DeleteManifest(t.Context(), "app", m.push("app", "one", tags...))
		m.must(err)
		a.awaitStatus("three pending events", func(s admin.WebhookStatus) bool { return s.State == admin.WebhookFailing && s.Pending == 3 })
		a.crash()
		r.answer(http.StatusOK)
		m.setMembers("b", "b", "c")
		b := m.start("b")
		r.expect(want...)
		if s := b.awaitState(admin.WebhookCurrent); s.Delivered != 20 || s.Node != "b" {
			t.Errorf("status %+v", s)
		}
	})
}

func TestOnlyRefusalsSkipAnEvent(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		answers := map[string][]int{"retried": {400, 408, 425, 429, 500, 307, 422, 401, 403, 404, 503}, "refused": {400, 500, 415, 422}}
		r.setRespond(func(w http.ResponseWriter, req *http.Request, e cloudEvent) bool {
			left := answers[e.Data.Tag]
			if len(left) > 0 {
				w.Header().Set("Location", "/elsewhere")
				w.WriteHeader(left[0])
				answers[e.Data.Tag] = left[1:]
			}
			return len(left) == 0
		})
		a.add(admin.Webhook{Name: "a", URL: r.URL})
		m.push("app", "one", "retried", "refused", "next", "last")
		events := r.expect("tagged app:retried", "tagged app:next", "tagged app:last")
		if events[1].Data.Missed != 1 || events[2].Data.Missed != 0 || slices.ContainsFunc(r.all(), func(e received) bool { return e.request.URL.Path != "/" }) {
			t.Errorf("requests %+v", r.all())
		}
		if s := a.awaitState(admin.WebhookCurrent); s.Skipped != 1 || s.Failures != 15 || !strings.Contains(s.Problem, "1 skipped") {
			t.Errorf("status %+v", s)
		}
		if got := a.Warnings(t.Context()); len(got) != 1 {
			t.Errorf("warnings %q", got)
		}
	})
}

// newSender returns a sender for the only webhook, which the test drives page by page.
func (n *testNode) newSender() *sender {
	hooks, err := n.store.load()
	n.mesh.must(err)
	d := &sender{Service: n.Service, hook: hooks[0], log: n.cfg.Log}
	d.endpoint, err = n.openEndpoint(d.hook)
	n.mesh.must(err)
	n.mesh.Cleanup(d.endpoint.close)
	return d
}

// TestBatches in both formats: a failed batch is repeated, and of a refused one only the bad event is lost.
func TestBatches(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a := m.newNode("a")
		for format, mediaType := range map[string]string{admin.FormatCloudEvents: cloudEventsBatchMediaType, admin.FormatDistribution: distributionMediaType} {
			requests := make(chan string, 100)
			server := simnet.Of(t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				tags := readBatch(t, r, mediaType)
				if len(requests) == 1 {
					w.WriteHeader(http.StatusBadGateway)
				} else if strings.Contains(tags, "bad") {
					w.WriteHeader(http.StatusBadRequest)
				}
				requests <- tags
			}))
			t.Cleanup(server.Close)
			a.add(admin.Webhook{Name: "a", URL: server.URL, Format: format, Batch: 3, Events: allEvents, Repositories: []string{format}})
			_, err := m.catalog.DeleteManifest(t.Context(), format, m.push(format, "one", "a", "b"))
			m.must(err)
			m.push("other", "one", "unwanted")
			m.push(format, "two", "c", "d", "e", "f", "bad", "g", "h")
			m.push("other", "one", "last")
			d := a.newSender()
			for range 10 { // enough for all retries
				changes, _, err := m.catalog.HistoryAfter(d.cursor.Done, pageSize)
				m.must(err)
				_, err = d.deliverChanges(t.Context(), changes)
				m.must(err)
			}
			var got []string
			for len(requests) > 0 {
				got = append(got, <-requests)
			}
			if want := []string{"a b a", "b c d", "b c d", "e f bad", "e", "f", "bad", "bad", "bad", "g(missed 1) h"}; !slices.Equal(got, want) {
				t.Errorf("%s: requests %q, want %q", format, got, want)
			}
			if _, newest, _ := m.catalog.HistoryAfter(0, 0); d.cursor.Done != newest || d.cursor.Delivered != 10 || d.cursor.Skipped != 1 {
				t.Errorf("%s: cursor %+v", format, d.cursor)
			}
			_, err = a.Service.Remove(t.Context(), "ann", "a")
			m.must(err)
		}
	})
}

// readBatch returns the tags in a request.
func readBatch(t *testing.T, r *http.Request, mediaType string) string {
	var cloudEvents []cloudEvent
	var envelope struct{ Events []distributionEvent }
	var target any = &cloudEvents
	if mediaType == distributionMediaType {
		target = &envelope
	}
	if err := json.NewDecoder(r.Body).Decode(target); err != nil || r.Header.Get("Content-Type") != mediaType {
		t.Errorf("request with %v: %v", r.Header, err)
	}
	var tags []string
	for _, e := range cloudEvents {
		tags = append(tags, fmt.Sprintf("%s(missed %d)", e.Data.Tag, e.Data.Missed))
	}
	for _, e := range envelope.Events {
		tags = append(tags, fmt.Sprintf("%s(missed %d)", e.Target.Tag, e.Missed))
	}
	return strings.ReplaceAll(strings.Join(tags, " "), "(missed 0)", "")
}

// TestWiderFilterStartsAtTheEdit: it gets no change that the former filter has passed, and every change
// that follows the edit, also if the former sender reads that first.
func TestWiderFilterStartsAtTheEdit(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.newNode("a"), m.newReceiver()
		a.add(admin.Webhook{Name: "a", URL: r.URL, Repositories: []string{"first"}})
		m.push("second", "one", "old")
		hooks, err := a.store.load()
		m.must(err)
		a.onRead = func(after uint64) {
			if after == 1 {
				a.onRead = nil
				a.add(admin.Webhook{Name: "a", Repositories: []string{"first", "second"}})
				m.push("second", "one", "new")
			} else {
				m.must(m.catalog.SetCursor(t.Context(), "wake", []byte("up"), 0)) // an entry that is no change
			}
		}
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		if err := a.runSender(ctx, t.Context(), hooks[0]); !errors.Is(err, errHookEdited) {
			t.Fatalf("the former sender ended with %v", err)
		}
		m.start("a")
		r.expect("tagged second:new")
	})
}

func TestRetryDelays(t *testing.T) {
	d := &sender{Service: New(Config{}), hook: &hook{}, cursor: cursor{Error: "failing already"}}
	var got []time.Duration
	for _, retryAfter := range []time.Duration{0, 0, 30, 1, 0, 0, 0, 0, 0, 0, 0, 86400} {
		pause, _ := d.recordFailure([]event{{}}, outcome{status: 503, failure: "busy", retryAfter: retryAfter * time.Second})
		got = append(got, pause/time.Second)
	}
	if want := []time.Duration{1, 2, 30, 8, 16, 32, 64, 128, 256, 300, 300, 3600}; !slices.Equal(got, want) {
		t.Errorf("pauses of %d s, want %d", got, want)
	}
}

// TestSuccessfulTestResumes a webhook that is disabled, and one that waits as Retry-After asked. The node
// that is asked has the sender make the test.
func TestSuccessfulTestResumes(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		m.start("a")
		b, r := m.start("b"), m.newReceiver()
		b.add(admin.Webhook{Name: "a", URL: r.URL})
		for status, state := range map[int]string{http.StatusGone: admin.WebhookDisabled, http.StatusTooManyRequests: admin.WebhookFailing} {
			r.setRespond(func(w http.ResponseWriter, _ *http.Request, _ cloudEvent) bool {
				w.Header().Set("Retry-After", "3000")
				w.WriteHeader(status)
				return false
			})
			m.push("app", "one", state)
			b.awaitState(state)
			if got, err := b.Test(t.Context(), "ann", "a"); err != nil || got.Delivered || got.Resumed || got.Status != status {
				t.Errorf("%s: the failing test gave %+v, %v", state, got, err)
			}
			r.answer(http.StatusNoContent)
			if got, err := b.Test(t.Context(), "ann", "a"); err != nil || got != (admin.WebhookTest{Node: "a", Delivered: true, Status: 204, Resumed: true}) {
				t.Errorf("%s: the test gave %+v, %v", state, got, err)
			}
			b.awaitState(admin.WebhookCurrent)
			if got := slices.DeleteFunc(r.all(), func(e received) bool { return e.Data.Tag != state }); len(got) != 2 || !got[1].isAccepted {
				t.Errorf("%s: %d requests for the event", state, len(got))
			}
		}
	})
}

func TestTrimmedHistoryIsReported(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		m.push("app", "one", "old1", "old2")
		r.answer(http.StatusServiceUnavailable)
		a.add(admin.Webhook{Name: "a", URL: r.URL})
		m.push("app", "one", "v1", "v2", "v3", "v4", "v5")
		a.awaitState(admin.WebhookFailing)
		a.trimmed.Store(5)
		a.awaitStatus("missed events", func(s admin.WebhookStatus) bool { return s.Missed == 3 && s.Pending == 2 })
		r.answer(http.StatusOK)
		if events := r.expect("tagged app:v4", "tagged app:v5"); events[0].Data.Missed != 3 || events[1].Data.Missed != 0 {
			t.Errorf("missed %d and %d", events[0].Data.Missed, events[1].Data.Missed)
		}
	})
}

// TestIdleWebhookCausesNoTraffic, also while changes pass that it does not ask for.
func TestIdleWebhookCausesNoTraffic(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.newNode("a"), m.newReceiver()
		a.add(admin.Webhook{Name: "a", URL: r.URL, Repositories: []string{"wanted"}})
		hooks, err := a.store.load()
		m.must(err)
		d := &sender{Service: a.Service, hook: hooks[0]}
		passChanges := func(n int) {
			var tags []string
			for i := range n {
				tags = append(tags, fmt.Sprint("v", i))
			}
			m.push(fmt.Sprint("other", n), "one", tags...)
			changes, _, err := m.catalog.HistoryAfter(d.cursor.Done, n)
			m.must(err)
			_, err = d.deliverChanges(t.Context(), changes)
			m.must(err)
			m.must(d.commitIfDue(t.Context()))
		}
		passChanges(maxUncommittedChanges - 1)
		if a.remote.Load() != 0 {
			t.Errorf("%d calls of the leader", a.remote.Load())
		}
		passChanges(1)
		if a.remote.Load() != 1 {
			t.Errorf("%d calls of the leader, want one commit", a.remote.Load())
		}
	})
}

func TestPlannedStopRepeatsNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a", func(cfg *Config) { cfg.Timing.CommitInterval = time.Hour }), m.newReceiver()
		r.setRespond(func(w http.ResponseWriter, _ *http.Request, e cloudEvent) bool {
			if e.Data.Tag == "v3" {
				w.WriteHeader(http.StatusBadGateway)
			}
			return e.Data.Tag != "v3"
		})
		a.add(admin.Webhook{Name: "a", URL: r.URL})
		m.push("app", "one", "v1", "v2", "v3")
		m.await("the third event", func() bool { return len(r.all()) >= 3 })
		a.Stop()
		a.awaitStatus("the final commit", func(s admin.WebhookStatus) bool { return s.Delivered == 2 && s.Pending == 1 })
	})
}

// TestZoneSends: no other zone steps in, and a node that is up but cannot commit is replaced.
func TestZoneSends(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		quickTakeOver := func(cfg *Config) { cfg.Timing.StallTimeout = 100 * time.Millisecond }
		m.setMembers("c", "c")
		c, r := m.start("c"), m.newReceiver()
		c.add(admin.Webhook{Name: "a", URL: r.URL, Zone: "east"})
		m.push("app", "one", "v1")
		if s := c.awaitState(admin.WebhookStalled); s.Pending != 1 || !strings.Contains(s.Problem, "zone east") {
			t.Errorf("status %+v", s)
		}

		m.setMembers("c", "a", "b", "c")
		a := m.start("a", quickTakeOver, func(cfg *Config) { cfg.Timing.LeaseTTL = time.Nanosecond })
		r.expect("tagged app:v1")
		c.awaitState(admin.WebhookCurrent)
		a.isCutOff.Store(true)
		before := a.remote.Load()
		m.push("app", "one", "v2")
		m.await("two attempts of the node that is cut off", func() bool { return a.remote.Load() >= before+2 })
		r.expect("tagged app:v1")

		m.start("b", quickTakeOver)
		r.expect("tagged app:v1", "tagged app:v2")
		if s := c.awaitState(admin.WebhookCurrent); s.Node != "b" || c.remote.Load() != 0 {
			t.Errorf("status %+v; the leader made %d calls", s, c.remote.Load())
		}
	})
}

// TestRestoredMeshContinues with the events that were pending in the backup.
func TestRestoredMeshContinues(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		old := newMesh(t)
		a, r := old.start("a"), old.newReceiver()
		a.add(admin.Webhook{Name: "a", URL: r.URL})
		old.push("app", "one", "sent")
		a.awaitStatus("a delivery", func(s admin.WebhookStatus) bool { return s.Delivered == 1 })
		a.crash()
		old.push("app", "one", "pending")

		m := newMesh(t)
		m.start("a")
		restore(old, m)
		m.push("app", "one", "new")
		r.expect("tagged app:sent", "tagged app:pending", "tagged app:new")
		if len(r.all()) != 3 {
			t.Errorf("%d requests", len(r.all()))
		}
	})
}

// TestRestoredHistoryIsNotSent to a webhook that the mesh keeps because the backup has no settings.
func TestRestoredHistoryIsNotSent(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		old := newMesh(t)
		old.push("app", "one", "v1", "v2")
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		a.add(admin.Webhook{Name: "a", URL: r.URL})
		restore(old, m)
		m.push("app", "one", "new")
		if events := r.expect("tagged app:new"); events[0].Data.Missed != 0 {
			t.Errorf("missed %d", events[0].Data.Missed)
		}
	})
}

func restore(from, to *testMesh) {
	backup, err := from.catalog.Backup(from.Context())
	from.must(err)
	defer backup.Close()
	to.must(to.catalog.Restore(to.Context(), backup, time.Now()))
}

func TestRemovedWebhookLeavesNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		r.answer(http.StatusServiceUnavailable)
		a.add(admin.Webhook{Name: "a", URL: r.URL})
		m.push("app", "one", "dropped")
		a.awaitState(admin.WebhookFailing)
		_, err := a.Service.Remove(t.Context(), "ann", "a")
		m.must(err)
		m.await("the deletion of the cursor", func() bool {
			cursors, err := m.catalog.Cursors()
			return err == nil && len(cursors) == 0
		})
		next := m.newReceiver()
		a.add(admin.Webhook{Name: "a", URL: next.URL})
		m.push("app", "one", "new")
		next.expect("tagged app:new")
	})
}
