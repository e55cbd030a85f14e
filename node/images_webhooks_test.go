package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// webhookRecord is the record that .tools/webhookcheck reads.
type webhookRecord struct {
	Secret, Registry string
	Expected         []webhookChange
	Requests         map[string][]webhookRequest // the accepted ones, by webhook
}

type webhookChange struct{ Kind, Repository, Tag, Digest string }

type webhookRequest struct {
	Header http.Header
	Body   []byte
}

// faultedWebhooks returns a webhook for each format with single events, and one with batches.
func faultedWebhooks() []admin.Webhook {
	return []admin.Webhook{
		{Name: "cloudevents"},
		{Name: "cloudevents-batch", Batch: 4, Zone: defaultZone},
		{Name: "distribution", Format: admin.FormatDistribution, Zone: defaultZone},
		{Name: "distribution-batch", Format: admin.FormatDistribution, Batch: 4},
	}
}

// faultyReceiver serves a path for each of faultedWebhooks. It fails some requests in each way.
type faultyReceiver struct {
	mu       sync.Mutex
	accepted map[string][]webhookRequest
	newest   map[string]uint64 // highest sequence number accepted
	attempts map[string]int
	faults   map[string]int
	disorder []string
	hangNext chan struct{} // if not nil, the next request for /cloudevents closes it and hangs
}

func (f *faultyReceiver) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return
	}
	switch f.receive(strings.TrimPrefix(r.URL.Path, "/"), webhookRequest{r.Header, body}) {
	case "hang":
		<-r.Context().Done()
		panic(http.ErrAbortHandler)
	case "cut":
		panic(http.ErrAbortHandler)
	case "500":
		w.WriteHeader(http.StatusInternalServerError)
	case "429":
		w.Header().Set("Retry-After", "1")
		w.WriteHeader(http.StatusTooManyRequests)
	}
}

var sequencePattern = regexp.MustCompile(`"sequence":(\d+)`)

// receive accepts a request, or returns the fault with which to answer it.
func (f *faultyReceiver) receive(name string, r webhookRequest) (fault string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.attempts[name]++
	switch n := f.attempts[name]; {
	case f.hangNext != nil && name == "cloudevents":
		close(f.hangNext)
		f.hangNext, fault = nil, "hang"
	case n%3001 == 0: // until the sender's timeout
		fault = "hang"
	case n%499 == 7:
		fault = "429"
	case n%97 == 3, n%97 == 4:
		fault = "500"
	case n%211 == 11:
		fault = "cut"
	}
	if fault != "" {
		f.faults[fault]++
		return fault
	}
	for _, match := range sequencePattern.FindAllSubmatch(r.Body, -1) {
		n, _ := strconv.ParseUint(string(match[1]), 10, 64) // 0 is reported
		if n == 0 || n > f.newest[name]+1 {
			f.disorder = append(f.disorder, fmt.Sprintf("%s: event %d after %d", name, n, f.newest[name]))
		}
		f.newest[name] = max(f.newest[name], n)
	}
	f.accepted[name] = append(f.accepted[name], r)
	return ""
}

// TestWebhookEventsSurviveFaults: every change arrives, in order, while leaders crash and the receiver
// fails. Two webhooks are sent by the leader, and two by a node of a zone. make webhooks runs this with
// 10,000 pushes.
func TestWebhookEventsSurviveFaults(t *testing.T) {
	t.Parallel()
	runScalable(t, "FLOTILLA_WEBHOOK_PUSHES", func(t *testing.T) {
		pushes, err := strconv.Atoi(cmp.Or(os.Getenv("FLOTILLA_WEBHOOK_PUSHES"), "40"))
		if err != nil {
			t.Fatal(err)
		}
		receiver := &faultyReceiver{accepted: map[string][]webhookRequest{}, newest: map[string]uint64{}, attempts: map[string]int{}, faults: map[string]int{}}
		server := simnet.Of(t).StartServer(receiver)
		t.Cleanup(server.Close)
		c := newCluster(t, 3)
		record := webhookRecord{Secret: "the secret of the receiver", Registry: "registry.example"}
		for _, hook := range faultedWebhooks() {
			hook.URL, hook.Secret, hook.Registry = server.URL+"/"+hook.Name, record.Secret, record.Registry
			hook.Events = []string{admin.EventTagged, admin.EventUntagged, admin.EventDeleted}
			c.await("a webhook", func() error { _, err := c.webhookClient(0).AddWebhook(t.Context(), hook); return err })
		}
		base := newImage(64)
		c.await("the first push", func() error { return c.tryPush(0, "app", "base", base) })

		crashes := 1 + pushes/1000
		for round := range crashes {
			c.pushWhileLeaderCrashes(receiver, base, round*pushes/crashes, (round+1)*pushes/crashes)
		}
		for _, ref := range []string{"v0", variantOf(base, 1).digest.String()} {
			c.await("a deletion", func() error { return c.tryManifest(0, http.MethodDelete, ref, nil, http.StatusNotFound) })
		}

		record.Expected = c.readChanges(0)
		pushed := map[webhookChange]bool{}
		for _, change := range record.Expected {
			pushed[change] = true
		}
		for i := range pushes {
			if want := (webhookChange{admin.EventTagged, "app", fmt.Sprint("v", i), variantOf(base, i).digest.String()}); !pushed[want] {
				t.Fatalf("the history lacks %v", want)
			}
		}
		c.awaitAllEvents(receiver, uint64(len(record.Expected)))
		c.checkWebhookReports(server.URL)

		receiver.mu.Lock()
		defer receiver.mu.Unlock()
		t.Logf("%d events, %d crashes of the leader, requests %v, faults %v", len(record.Expected), crashes, receiver.attempts, receiver.faults)
		if len(receiver.disorder) > 0 || len(receiver.faults) != 4 {
			t.Errorf("faults %v; out of order: %q", receiver.faults, receiver.disorder)
		}
		if path := os.Getenv("FLOTILLA_WEBHOOK_RECORD"); path != "" {
			record.Requests = receiver.accepted
			text, err := json.Marshal(record)
			if err := errors.Join(err, os.WriteFile(path, text, 0o600)); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// TestRetentionSendsEventsAndLiftsQuota: each tag that a pass removes has an event. So has the expiry of its
// image, which makes room in the quota.
func TestRetentionSendsEventsAndLiftsQuota(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var mu sync.Mutex
		var ids, events []string
		server := simnet.Of(t).StartServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			var e struct {
				ID, Type, Subject string
				Data              struct{ Account string }
			}
			if json.NewDecoder(r.Body).Decode(&e) != nil {
				panic(http.ErrAbortHandler)
			}
			mu.Lock()
			defer mu.Unlock()
			if !slices.Contains(ids, e.ID) {
				ids, events = append(ids, e.ID), append(events, strings.TrimSpace(fmt.Sprintln(strings.TrimPrefix(e.Type, "flotilla.image."), e.Subject, e.Data.Account)))
			}
		}))
		t.Cleanup(server.Close)
		c := newCluster(t, 1, func(cfg *Config) { cfg.Unused = 2 * time.Second })
		n := c.nodes[0]
		apply := func(document string) {
			c.await("the settings", func() error {
				_, _, err := api.Document(n.catalog, n.auth, n.featureSections()).Apply(t.Context(), []byte(document), settings.ApplyOptions{IsUnattended: true})
				return err
			})
		}
		newIndex := func(letter string) string { // of 1 KiB, and needs no blob
			return fmt.Sprintf(`{"schemaVersion":2,"manifests":[],"annotations":{"a":%q}}`, strings.Repeat(letter, 1000))
		}
		push := func(repo, tag, letter string, want int) error {
			a, err := c.try(0, http.MethodPut, "/v2/"+repo+"/manifests/"+tag, []byte(newIndex(letter)), "Content-Type", oci.TypeIndex)
			if err == nil && a.status != want {
				err = fmt.Errorf("%d %s", a.status, a.body)
			}
			return err
		}
		apply(fmt.Sprintf(`
quotas: [{repositories: ["**"], bytes: 3KiB}]
webhooks: [{name: all, url: %q, events: [tagged, untagged, deleted]}]`, server.URL))
		for _, tag := range []string{"a1", "a2", "b1"} {
			c.await(tag, func() error { return push("app", tag, tag[:1], http.StatusCreated) })
		}
		c.await("a refusal", func() error { return push("next", "c1", "c", http.StatusForbidden) })

		apply(`retention: [{repositories: [app], newest: 1, untagged: 2s}]`)
		c.await("the confirmation", func() error {
			_, err := n.retention.ConfirmRetention(t.Context(), "ann", admin.RetentionConfirmation{Tags: 2})
			return err
		})
		c.await("room in the quota", func() error {
			return cmp.Or(c.webhookClient(0).CollectGarbage(t.Context()), push("next", "c1", "c", http.StatusCreated))
		})
		want := []string{"tagged app:a1", "tagged app:a2", "tagged app:b1", "untagged app:a1 retention", "untagged app:a2 retention",
			"deleted app@" + digest.FromString(newIndex("a")).String() + " retention", "tagged next:c1"}
		c.await("the events", func() error {
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(events, want) {
				return fmt.Errorf("got %q, want %q", events, want)
			}
			return nil
		})
	})
}

// variantOf returns an image with the blobs of base, and a digest of its own for each i.
func variantOf(base image, i int) image {
	manifest := fmt.Appendf(nil, `{"annotations":{"build":"%d"},%s`, i, base.manifest[1:])
	return image{blobs: base.blobs, manifest: manifest, digest: digest.FromBytes(manifest)}
}

// tryManifest sends a request for a manifest of the repository app. It must get 2xx or alsoFine.
func (c *cluster) tryManifest(i int, method, ref string, body []byte, alsoFine int) error {
	a, err := c.try(i, method, "/v2/app/manifests/"+ref, body, "Content-Type", v1.MediaTypeImageManifest)
	if err == nil && a.status/100 != 2 && a.status != alsoFine {
		err = fmt.Errorf("%s %s: %d %s", method, ref, a.status, a.body)
	}
	return err
}

// pushWhileLeaderCrashes pushes the variants from first to before end at the followers. Midway, the leader
// crashes while the receiver holds one of its requests. It is started again afterwards.
func (c *cluster) pushWhileLeaderCrashes(receiver *faultyReceiver, base image, first, end int) {
	const pushers = 4
	leader := c.leader(0, 1, 2)
	followers := c.others(leader)
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	push := func(first, end int) {
		for p := range pushers {
			running.Go(func() {
				for i := first + p; i < end && ctx.Err() == nil; i += pushers {
					for deadline := time.Now().Add(2 * patience); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
						if err := c.tryManifest(followers[p%2], http.MethodPut, fmt.Sprint("v", i), variantOf(base, i).manifest, 0); err == nil {
							break
						} else if time.Now().After(deadline) {
							c.t.Error(err)
							cancel()
						}
					}
				}
			})
		}
	}
	middle := (first + end) / 2
	push(first, middle)
	running.Wait()
	hanging := make(chan struct{})
	receiver.mu.Lock()
	receiver.hangNext = hanging
	receiver.mu.Unlock()
	push(middle, end)
	select {
	case <-hanging:
	case <-time.After(2 * patience):
		c.t.Fatal("the leader sends nothing")
	}
	c.nodes[leader].crash()
	running.Wait()
	c.restart(leader)
	c.awaitUp()
	c.awaitVoters(3)
}

// readChanges returns the whole history at node i, oldest first.
func (c *cluster) readChanges(i int) (all []webhookChange) {
	catalog := c.nodes[i].catalog
	c.await("a current replica", func() error { return catalog.Sync(c.t.Context()) })
	changes, newest, err := catalog.HistoryAfter(0, 50_000)
	if err != nil || uint64(len(changes)) != newest {
		c.t.Fatalf("%d of %d changes: %v", len(changes), newest, err)
	}
	kinds := map[metadata.ChangeKind]string{metadata.TagSet: admin.EventTagged, metadata.TagRemoved: admin.EventUntagged, metadata.ManifestDeleted: admin.EventDeleted}
	for _, change := range changes {
		all = append(all, webhookChange{kinds[change.Kind], change.Repository, change.Tags[0], cmp.Or(change.Digest, change.Before).String()})
	}
	return all
}

// awaitAllEvents waits until all webhooks have delivered the event last. It fails only if they stop advancing.
func (c *cluster) awaitAllEvents(receiver *faultyReceiver, last uint64) {
	for _, hook := range faultedWebhooks() {
		for reached := uint64(0); reached < last; {
			c.await(hook.Name, func() error {
				receiver.mu.Lock()
				defer receiver.mu.Unlock()
				if receiver.newest[hook.Name] == reached {
					return fmt.Errorf("it stays at event %d of %d", reached, last)
				}
				reached = receiver.newest[hook.Name]
				return nil
			})
		}
	}
}

// checkWebhookReports reads the status, the page and the metrics of the webhooks once they are idle.
func (c *cluster) checkWebhookReports(receiverURL string) {
	c.await("webhooks that are current", func() error {
		status, err := c.webhookClient(1).WebhookStatus(c.t.Context())
		for _, s := range status.Webhooks {
			if s.State != admin.WebhookCurrent || s.Problem != "" || s.Skipped+s.Missed > 0 || s.Delivered == 0 || s.URL != receiverURL+"/***" {
				return fmt.Errorf("%+v", s)
			}
		}
		return err
	})
	for path, want := range map[string]string{"/webhooks": receiverURL + "/***", "/metrics": `flotilla_webhook_pending_events{webhook="distribution"} 0`} {
		c.await(path, func() error {
			a, err := c.try(2, http.MethodGet, path, nil, "Accept", "text/html")
			if err == nil && !strings.Contains(string(a.body), want) {
				err = fmt.Errorf("it lacks %s: %s", want, a.body)
			}
			return err
		})
	}
}

func TestWebhooksMarkOrSkipOldTags(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var mu sync.Mutex
		received := map[string][]string{} // by the path of the webhook
		receiver := simnet.Of(t).StartServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			var event struct {
				Data struct {
					Tag  string
					Copy bool
				}
			}
			_ = json.NewDecoder(r.Body).Decode(&event)
			mu.Lock()
			defer mu.Unlock()
			received[r.URL.Path] = slices.Compact(append(received[r.URL.Path], fmt.Sprint(event.Data.Tag, " ", event.Data.Copy)))
		}))
		t.Cleanup(receiver.Close)
		c := newCluster(t, 1)
		for name, skips := range map[string]bool{"all": false, "new": true} {
			if _, err := c.webhookClient(0).AddWebhook(t.Context(), admin.Webhook{Name: name, URL: receiver.URL + "/" + name, SkipCopies: skips}); err != nil {
				t.Fatal(err)
			}
		}

		s := c.outside(0, registrytest.Plain)
		repo := strings.ReplaceAll(s.Host, ":", "_") + "/app"
		s.Image("app", "amd64", []int{1000}, "old")
		c.sync(0, admin.Sync{Repo: repo})
		c.synced(0, repo)
		s.Image("app", "amd64", []int{2000}, "release")
		c.again(0, repo)

		deleted := newImage(100)
		c.push(0, "own", "deleted", deleted)
		c.do(0, http.StatusAccepted, http.MethodDelete, "/v2/own/manifests/deleted", nil)
		c.operate(0, http.StatusOK, http.MethodPost, "undelete?repo=own&ref=deleted")
		c.push(0, "own", "last", deleted)

		c.await("the events", func() error {
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(received["/all"], []string{"old true", "release false", "deleted false", "deleted true", "last false"}) ||
				!slices.Equal(received["/new"], []string{"release false", "deleted false", "last false"}) {
				return fmt.Errorf("%q", received)
			}
			return nil
		})
	})
}
