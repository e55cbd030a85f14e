package e2e

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// eventLog receives batches of CloudEvents. Like a careful receiver, it ignores an ID that it has seen.
type eventLog struct {
	mu      sync.Mutex
	ids     []string
	events  []string // such as "tagged app:v1"
	checked int      // number of events that expect has compared
}

func (l *eventLog) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	var batch []struct{ ID, Type, Subject string }
	if json.NewDecoder(r.Body).Decode(&batch) != nil {
		panic(http.ErrAbortHandler)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range batch {
		if !slices.Contains(l.ids, e.ID) {
			l.ids, l.events = append(l.ids, e.ID), append(l.events, strings.TrimPrefix(e.Type, "flotilla.image.")+" "+e.Subject)
		}
	}
}

// expect waits for the next events, and compares them. A surplus event fails this call or the next.
func (l *eventLog) expect(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	for deadline := time.Now().Add(patience); len(got) < len(want) && time.Now().Before(deadline); time.Sleep(10 * time.Millisecond) {
		l.mu.Lock()
		got = slices.Clone(l.events[l.checked:])
		l.mu.Unlock()
	}
	l.checked += len(got)
	if !slices.Equal(got, want) {
		t.Fatalf("events\n%q, want\n%q", got, want)
	}
}

// TestEventsOfPromotionAndRemoval: each change has its events once and in order, a refused or previewed one
// has none, and only a deleted image makes room in a quota.
func TestEventsOfPromotionAndRemoval(t *testing.T) {
	t.Parallel()
	r, log := asOperator(t), &eventLog{}
	receiver := httptest.NewServer(log)
	defer receiver.Close()
	r.no("webhook add all --batch 1000 --url "+receiver.URL, "1 to 256 events")
	r.ok("webhook add all --batch 10 --event tagged,untagged,deleted --url " + receiver.URL + "/token")
	r.ok("webhook list", receiver.URL+"/***")
	r.ok("webhook test all", "answered 200")
	log.expect(t, "test flotilla/webhook-test:test")
	r.ok("quota set prod/** 150KiB")

	digestOf := func(manifest string) string { return digest.FromString(manifest).String() }
	platform := r.pushImage("app", "", filler("a", 100), "")
	index := r.push(`{"schemaVersion":2,"manifests":[`+describeContent(oci.TypeImage, platform)+`]}`, "v1", "pr-1", "pr-2")
	sbom := r.pushImage("app", "", "packages", `,"subject":`+describeContent(oci.TypeIndex, index))
	r.pushImage("app", oci.AttachmentTags(digest.FromString(index))[0], "signature", "")
	next := r.pushImage("app", "v2", filler("b", 100), "")
	log.expect(t, "tagged app:v1", "tagged app:pr-1", "tagged app:pr-2", "tagged app:v2")

	r.ok("tag app:v1 prod/app:v1", "2 attachments")
	r.ok("tag app:v1 prod/app:v1") // changes nothing
	r.ok("tag prod/app:v1 stable")
	r.no("tag app:v2 prod/app:v2", "quota exceeded")
	log.expect(t, "tagged prod/app:v1", "tagged prod/app:stable")

	r.ok("rm --dry-run --yes app:pr-*")
	r.ok("rm --yes app:pr-*")
	r.ok("rm --yes prod/app:stable")
	r.no("tag app:v2 prod/app:v2", "quota exceeded")
	log.expect(t, "untagged app:pr-1", "untagged app:pr-2", "untagged prod/app:stable")

	r.ok("rm --yes prod/app@" + digestOf(index))
	r.ok("tag app:v2 prod/app:v2")
	log.expect(t, "deleted prod/app:v1", "deleted prod/app@"+digestOf(platform), "deleted prod/app@"+digestOf(sbom), "tagged prod/app:v2")

	r.ok("rm --yes prod/app:v2")
	r.no("tag app:v1 prod/app:v1", "are in untagged images")
	r.ok("rm --yes --untagged prod/app")
	r.ok("tag app:v1 prod/app:v1")
	log.expect(t, "untagged prod/app:v2", "deleted prod/app@"+digestOf(next), "tagged prod/app:v1")

	r.ok("rm --yes --all prod/app")
	r.ok("tag app:v2 prod/other:v2")
	log.expect(t, "deleted prod/app:v1", "deleted prod/app@"+digestOf(platform), "deleted prod/app@"+digestOf(sbom), "tagged prod/other:v2")
	r.ok("webhook status", "all")
	r.ok("webhook remove all")
}
