package node

import (
	"encoding/base64"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestUpstreamsInDocument: the document of apply and get names the upstreams, without their
// passwords. One that says nothing of them, as those of earlier versions, leaves them alone.
func TestUpstreamsInDocument(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		const password = "a long password"
		c.addUpstream(0, admin.Upstream{Host: "docker.io", Username: "ann", Password: password})
		sealed := func() string {
			t.Helper()
			all, err := c.nodes[0].catalog.Settings("upstream/docker.io")
			if err != nil || len(all) != 1 {
				t.Fatalf("%+v, %v", all, err)
			}
			_, after, _ := strings.Cut(string(all[0].Value), `"sealed"`)
			return after
		}
		was := sealed()
		get := func() (document, tag string) {
			t.Helper()
			a := c.operate(0, http.StatusOK, http.MethodGet, "policy")
			if strings.Contains(string(a.body), password) {
				t.Errorf("the document shows the password: %s", a.body)
			}
			return string(a.body), a.header.Get("ETag")
		}
		put := func(want int, document string, header ...string) string {
			t.Helper()
			header = append(header, "Authorization", "Bearer "+c.token(time.Now()))
			return string(c.do(0, want, http.MethodPut, "/flotilla/v1/policy", []byte(document), header...).body)
		}
		first, tag := get()
		if !strings.Contains(first, "host: docker.io") || !strings.Contains(first, "username: ann") {
			t.Errorf("the document is %s", first)
		}
		if output := put(http.StatusOK, first, "If-Match", tag); !strings.Contains(output, `"changes":""`) {
			t.Errorf("what was printed changes %s", output)
		}

		old := `anonymous: {pull: ["public/**"]}`
		put(http.StatusOK, old, "If-Match", `"0"`) // of a time without upstreams
		if now, _ := get(); !strings.Contains(now, "host: docker.io") || !strings.Contains(now, "public/**") {
			t.Errorf("the document is %s", now)
		}
		output := put(http.StatusOK, old+`
upstreams:
  - {host: docker.io, username: ann, allow: ["library/*"]}
  - {host: ghcr.io, checkAfter: 5m}
`)
		if !strings.Contains(output, "+ upstream: ghcr.io, checkAfter 5m0s") || strings.Contains(output, "public") {
			t.Errorf("the changes are %s", output)
		}
		if sealed() != was {
			t.Error("the password has changed")
		}
		put(http.StatusPreconditionFailed, old+"\nupstreams: []", "If-Match", tag)
		put(http.StatusBadRequest, old+"\nupstreams: [{host: nowhere}]")
		put(http.StatusOK, old+"\nupstreams: []")
		if now, _ := get(); strings.Contains(now, "upstreams") {
			t.Errorf("the document is %s", now)
		}
	})
}

func TestDocumentLeavesAbsentPolicyAlone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		for text, keepsPolicy := range map[string]bool{
			"upstreams: [{host: docker.io}]":      true,
			"upstreams: []":                       true,
			"upstreams:":                          true,
			"upstreams: []\nlimits: {uploads: 3}": true,
			"upstreams: []\nrules:":               true,
			"{}":                                  true,
			"anonymous: {}":                       false,
		} {
			c.applyDocument(`anonymous: {pull: ["public/**"]}`)
			c.applyDocument(text)
			if now := c.getDocument(""); strings.Contains(now, "public/**") != keepsPolicy {
				t.Errorf("after %q the document is %s", text, now)
			}
		}
	})
}

// An exported document has all fields of the policy, so that it can take a grant back.
func TestExportedDocumentReplacesPolicy(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.applyDocument("upstreams: [{host: docker.io}]")
		withoutPolicy := c.getDocument("")
		const grant = "anonymous:\n  pull: [public/**]\n"
		c.applyDocument(grant)
		grantEmptied := strings.Replace(c.getDocument(""), "[public/**]", "[]", 1)
		for _, text := range []string{withoutPolicy, grantEmptied} {
			c.applyDocument(grant)
			if changes := c.applyDocument(text).Changes; changes != "- anonymous: pull public/**\n" {
				t.Errorf("%s changes %q", text, changes)
			}
		}
	})
}

func TestExpectLoginSilencesAdvice(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		applied := newCluster(t, 1).applyDocument(`
accounts: [{name: ann, admin: true, password: a long password}]
upstreams: [{host: a.example}, {host: b.example, expectLogin: true}]`)
		if output := strings.Join(applied.Warnings, "\n"); !strings.Contains(output, "may pull a.example/**") || strings.Contains(output, "b.example") {
			t.Errorf("the warnings are %q", output)
		}
	})
}

func TestDocumentIsAtomic(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.push(0, "b.example/own", "v1", newImage(100))
		c.applyDocument("upstreams: [{host: a.example, username: ann, password: secret}]")
		before := c.getDocument("?all")
		text := []byte("anonymous: {pull: ['**']}\nupstreams: [{host: b.example}]")
		c.operate(0, http.StatusConflict, http.MethodPut, "policy?dry-run", text...)
		c.operate(0, http.StatusConflict, http.MethodPut, "policy", text...)
		if after := c.getDocument("?all"); after != before {
			t.Errorf("a refused document changed\n%s\nto\n%s", before, after)
		}
	})
}

func TestDroppedPasswordIsReported(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.applyDocument("upstreams: [{host: a.example, username: ann, password: secret}]")
		applied := c.applyDocument("upstreams: [{host: a.example, username: ann, url: 'https://b.example'}]")
		if !strings.Contains(strings.Join(applied.Warnings, "\n"), "give the password again") {
			t.Errorf("warnings: %q", applied.Warnings)
		}
	})
}

func TestSyncsInDocument(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := registry(t, registrytest.DockerHub)
		image := s.Image(s.Name("app"), "amd64", []int{1000}, "v1")
		text := "syncs: [{repo: " + s.Host + "/app, tags: ['v*']}]\nupstreams: [{host: " + s.Host + ", url: '" + s.URL + "'}]"
		if changes := c.applyDocument(text).Changes; strings.Count(changes, "+ ") != 2 {
			t.Fatalf("changes: %s", changes)
		}
		c.synced(0, s.Host+"/"+s.Name("app"))
		c.mustPull(s, s.Name("app"), "v1", image.Digest)
		if changes := c.applyDocument(text).Changes; changes != "" {
			t.Errorf("the second run changes %s", changes)
		}
		if released := c.getDocument(""); strings.Contains(released, "syncs") {
			t.Errorf("released clients cannot read %s", released)
		}
		c.applyDocument("upstreams: []")
		all := c.getDocument("?all")
		if changes := c.applyDocument(all).Changes; changes != "" || !strings.Contains(all, "syncs") {
			t.Errorf("the exported document %s changes %s", all, changes)
		}
		c.applyDocument("syncs: []")
		if left, err := c.nodes[0].catalog.Settings("sync"); err != nil || len(left) > 0 {
			t.Errorf("left behind: %v, %v", left, err)
		}
	})
}

func TestUpstreamPasswordSurvivesNewSecret(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		_, path, image := c.outsidePrivate(0)
		oldSecret, newSecret := base64.StdEncoding.EncodeToString(secretOf(t, c)), secretLine(2, 32)
		restartWith := func(secrets ...string) {
			t.Helper()
			if err := os.WriteFile(filepath.Join(c.dir, "n0", "mesh.secret"), []byte(strings.Join(secrets, "\n")), 0o600); err != nil {
				t.Fatal(err)
			}
			c.nodes[0].Stop()
			c.restart(0)
			c.awaitVoters(1)
		}
		revision := func() uint64 {
			stored, err := c.nodes[0].catalog.Settings("upstream/")
			if err != nil {
				t.Fatal(err)
			}
			return stored[0].Revision
		}
		before := revision()
		restartWith(oldSecret, newSecret)
		restartWith(newSecret, oldSecret)
		c.await("the password to be encrypted again", func() error {
			if revision() == before {
				return errors.New("the upstream is unchanged")
			}
			return nil
		})
		restartWith(newSecret)
		if err := c.pullMirrored(0, path, "v", image); err != nil {
			t.Fatal(err)
		}

		// Without the rounds in between, as in a restore into a new mesh, the password is lost.
		restartWith(secretLine(3, 32))
		list, err := c.nodes[0].Upstreams(t.Context())
		if err != nil || !list[0].PasswordUnreadable || list[0].Reachable {
			t.Fatalf("upstreams: %+v, %v", list, err)
		}
		const warning = "cannot be read: enter it again with flotilla upstream set"
		if status := c.operate(0, http.StatusOK, http.MethodGet, "status").body; !strings.Contains(string(status), warning) {
			t.Errorf("status: %s", status)
		}
		change, err := c.nodes[0].mirror.Add(t.Context(), "test", list[0].Upstream, admin.UpstreamEdit{})
		if err != nil || !slices.ContainsFunc(change.Warnings, func(line string) bool { return strings.Contains(line, warning) }) {
			t.Errorf("adding it without the password: %+v, %v", change, err)
		}
	})
}

// TestSectionsWithoutValueWarn: the stored entries stay, and what the warning advises removes them.
func TestSectionsWithoutValueWarn(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.applyDocument("retention: [{repositories: [app], tags: [pr-*], newest: 3}]\nquotas: [{repositories: [app], bytes: 1GiB}]")
		applied := c.applyDocument("retention:\n#  - {repositories: [app]}\nquotas:\npins:\nlogin:\nsettings:\n")
		output := strings.Join(applied.Warnings, "\n")
		if applied.Changes != "" || len(applied.Warnings) != 2 || !strings.Contains(output, "write retention: []") || !strings.Contains(output, "write quotas: []") {
			t.Errorf("changes %q with warnings %q", applied.Changes, applied.Warnings)
		}
		if changes := c.applyDocument("retention: []").Changes; !strings.HasPrefix(changes, "- ") {
			t.Errorf("changes %q", changes)
		}
	})
}
