package webhook

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// TestMistakesAreRefused in a dry run, which stores and sends nothing.
func TestMistakesAreRefused(t *testing.T) {
	var tooMany []string
	for i := range maxWebhooks + 1 {
		tooMany = append(tooMany, fmt.Sprintf(`{name: n%d, url: "https://a.invalid"}`, i))
	}
	dryRun := func(entries string) error {
		section := SectionForDryRun(func(zone string) bool { return zone == "east" })
		document := settings.Document{Store: settings.EmptyStore{}, Sections: []settings.Section{section}}
		_, _, err := document.Apply(t.Context(), []byte("webhooks: ["+entries+"]"), settings.ApplyOptions{DryRun: true})
		return err
	}
	const valid = `{name: a, url: "https://a.invalid/hunter2"`
	for entries, want := range map[string]string{
		`{name: "https://a.invalid/hunter2"}`:                                         "name has 1 to 63",
		`{name: a}`:                                                                   "needs a URL",
		`{name: a, url: "a.invalid/hunter2"}`:                                         "https://HOST/PATH",
		`{name: a, url: "https://a.invalid/%hunter2"}`:                                "https://HOST/PATH",
		`{name: a, url: "https://a.invalid/#hunter2"}`:                                "never sent",
		`{name: a, url: "https://a.invalid:70000/"}`:                                  "port",
		`{name: a, url: "https://a.invalid:0/"}`:                                      "port",
		`{name: a, url: "ftp://a.invalid/hunter2"}`:                                   "https://HOST/PATH",
		`{name: a, url: "https://:443/hunter2"}`:                                      "https://HOST/PATH",
		`{name: a, url: "https://a.invalid/ hunter2"}`:                                "https://HOST/PATH",
		`{name: a, url: "https://a.invalid/` + strings.Repeat("x", maxURLSize) + `"}`: "more than 2048 bytes",
		valid + `, ca: "PRIVATE KEY hunter2"}`:                                        "only certificates",
		valid + `, ca: "` + strings.Repeat("x", maxCASize+1) + `"}`:                   "at most 64 KiB",
		`{name: a, url: "https://a.invalid/***"}`:                                     "give the whole URL",
		`{name: a, url: "http://2130706433/hunter2"}`:                                 "neither a host name nor",
		valid + `, secret: "hunter2\nmore"}`:                                          "one line",
		valid + `, secretHeader: X-Token}`:                                            "no secret",
		valid + `, secretHeader: "X-Token: hunter2"}`:                                 "without a value",
		valid + `, secretHeader: Host, secret: "key"}`:                                "without a value",
		valid + `, batch: 257}`:                                                       "1 to 256 events",
		valid + `, events: [pulled]}`:                                                 "unknown event",
		valid + `, contentType: text/xml}`:                                            "unknown content type",
		valid + `, format: xml}`:                                                      "unknown format",
		valid + `, tags: ["**"]}`:                                                     "tag pattern",
		valid + `, repositories: ["Team/*"]}`:                                         "repository pattern",
		valid + `, registry: "https://registry.test/"}`:                               "a host with an optional port",
		valid + `, zone: "no zone"}`:                                                  "zone",
		valid + `, ca: "text"}`:                                                       "no certificate",
		strings.Join(tooMany, ", "):                                                   "64 webhooks",
	} {
		if err := dryRun(entries); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%.80s: %v, want %q", entries, err, want)
		}
	}
	if err := errors.Join(dryRun(`{name: a, url: "https://a.invalid:65535"}`), dryRun(valid+", contentType: application/json}"), dryRun("")); err != nil {
		t.Error(err)
	}
}

func TestDocumentKeepsAndHidesSecrets(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		a, r := m.start("a"), m.newReceiver()
		document := settings.Document{Store: a.cfg.Settings, Sections: []settings.Section{a.Section()}}
		var shown []any
		apply := func(text string) (string, []string) {
			changes, result, err := document.Apply(t.Context(), []byte(text), settings.ApplyOptions{})
			m.must(err)
			shown = append(shown, changes, result)
			return changes, result.Warnings
		}
		original := fmt.Sprintf(`webhooks: [{name: a, url: "%s/hunter2", secret: "hunter2-key", events: [tagged], format: cloudevents}]`, r.URL)
		apply(original)
		exported, _, err := document.Export()
		m.must(err)
		for _, text := range []string{original, string(exported), "webhooks: [{name: a}]"} {
			if changes, _ := apply(text); changes != "" {
				t.Errorf("%s changes %s", text, changes)
			}
		}

		r.answer(http.StatusInternalServerError)
		apply("webhooks: [{name: a, tags: [v1]}]")
		m.push("app", "one", "v1")
		status := a.awaitState(admin.WebhookFailing)
		if got := r.all()[0].request; got.URL.Path != "/hunter2" || got.Header.Get("X-Signature") == "" || !status.Signed {
			t.Errorf("after a change of the tags: %s with %v", got.URL, got.Header)
		}

		next := m.newReceiver()
		if changes, warnings := apply(fmt.Sprintf(`webhooks: [{name: a, url: "%s/hunter2"}]`, next.URL)); !strings.Contains(changes, "new URL") || !strings.Contains(fmt.Sprint(warnings), "is dropped") {
			t.Errorf("a new URL: %s %q", changes, warnings)
		}
		if got := next.expect("tagged app:v1")[0].request; got.Header.Get("X-Signature") != "" {
			t.Errorf("the new receiver got %v", got.Header)
		}

		list, err := a.List(t.Context())
		m.must(err)
		stored, err := m.catalog.Settings("")
		m.must(err)
		a.crash()
		if text := fmt.Sprint(shown, string(exported), status, list, string(stored[0].Value), m.log.String()); strings.Contains(text, "hunter2") {
			t.Errorf("a secret shows: %s", text)
		}
		if _, err := a.Service.Remove(t.Context(), "ann", "other"); !errors.Is(err, oci.ErrNotFound) {
			t.Errorf("removal of an unknown webhook: %v", err)
		}
	})
}

func TestChangeOfTheMeshSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newMesh(t)
		r := m.newReceiver()
		m.newNode("a").add(admin.Webhook{Name: "a", URL: r.URL + "/path", Secret: "key"})
		m.push("app", "one", "v1")
		a := m.start("a", withKeys(2))
		if s := a.awaitState(admin.WebhookStalled); !strings.Contains(s.Problem, "another secret of the mesh") || len(r.all()) > 0 {
			t.Errorf("status %+v after %d requests", s, len(r.all()))
		}
		b := m.newNode("b", withKeys(2, 1)).Service.cfg
		for _, kind := range SecretKinds() {
			m.must(settings.Reseal(t.Context(), b.Settings, kind.List, b.Seal, b.Unseal))
		}
		if got := r.expect("tagged app:v1")[0].request; got.URL.Path != "/path" || got.Header.Get("X-Signature") == "" {
			t.Errorf("%s with %v", got.URL, got.Header)
		}
	})
}
