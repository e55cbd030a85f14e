package e2e

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node"
)

// remedyRow causes a warning in a new mesh, whose node a is in zone a, and follows its advice.
type remedyRow struct {
	code, cause string
	run         func(a *operatedNode, code string)
}

func TestRemediesEndTheirWarnings(t *testing.T) {
	t.Parallel()
	for _, row := range listRemedyRows() {
		t.Run(row.code+"/"+row.cause, func(t *testing.T) {
			t.Parallel()
			row.run(startOperatedNode(t, node.Config{Name: "a", Zone: "a"}), row.code)
		})
	}
}

func listRemedyRows() []remedyRow {
	return slices.Concat(listMemberRemedies(), listImageRemedies(), listSettingRemedies(), listUpstreamRemedies(), listSiteRemedies())
}

func listMemberRemedies() []remedyRow {
	return []remedyRow{
		{"members-down", "a lost member", func(a *operatedNode, code string) {
			a.addMember().Stop()
			a.followAdvice(code, "remove + b --yes")
		}},
		{"repair-blocked", "half of the members", func(a *operatedNode, code string) {
			a.run("settings set copies 1")
			b := a.addMember()
			for i := range 30 { // b owns some of these
				a.client().pushImage("app", "v1", strings.Repeat("layer", i+1), "")
			}
			b.Stop()
			a.followAdvice(code, "remove + b --yes")
		}},
		{"drain-waiting", "a member that is down", func(a *operatedNode, code string) {
			a.client().pushImage("app", "v1", "first", "")
			a.addMember().Stop()
			a.awaitAdvice("members-down")
			a.run("drain a --detach")
			a.followAdvice(code, "drain --cancel + a")
		}},
		{"disk-failing", "files that cannot be opened", func(a *operatedNode, code string) {
			b := a.addMember()
			for _, layer := range []string{"first", "second", "third"} {
				b.client().pushImage("app", "v1", layer, "")
				name := digest.FromString(layer).Encoded()
				file := b.cfg.Data + "/blobs/sha256/" + name[:2] + "/" + name
				if os.Remove(file) != nil || os.Symlink(file, file) != nil {
					a.t.Fatal("cannot replace ", file)
				}
				b.client().request(http.MethodGet, "app/blobs/sha256:"+name, "", "", http.StatusOK)
			}
			a.followAdvice(code, "drain + b --detach")
		}},
		{"pin-members-down", "a lost member", func(a *operatedNode, code string) {
			a.run("pin add --zone b --repo app")
			a.addMember().Stop()
			a.followAdvice(code, "remove + b --yes")
		}},
		{"address-taken", "a new mesh at its port", func(a *operatedNode, code string) {
			b := a.addMember()
			b.Stop()
			startOperatedNode(a.t, node.Config{Name: "other", PeerListen: b.cfg.PeerListen})
			a.followAdvice(code, "remove b + --yes")
		}},
		{"survival-goal", "a lost zone", func(a *operatedNode, code string) {
			b := a.addMember()
			a.awaitSuccess("settings set survive zone")
			b.Stop()
			a.followAdvice(code, "settings set survive node")
		}},
		{"no-quorum", "a lost voter", func(a *operatedNode, code string) {
			b := a.addMember()
			b.awaitSuccess("settings set survive zone")
			a.Stop()
			b.awaitAdvice(code, "failover --to b")

			upload := "app/blobs/uploads/?digest=" + digest.FromString("layer").String()
			if got := b.client().request(http.MethodPost, upload, "", "layer", http.StatusServiceUnavailable); !strings.Contains(got, "quorum lost") {
				a.t.Errorf("a push without a quorum got %s, want an error that names the lost quorum", got)
			}

			for _, other := range []string{"members-down", "survival-goal"} {
				b.awaitWarnings(other, "to name no command that needs a leader", func(texts []string) bool {
					return len(texts) == 1 && strings.Count(texts[0], "flotilla ") == 1 && strings.Contains(texts[0], "flotilla failover --to b")
				})
			}

			for flag, want := range map[string]string{"": "removed       a (zone a)", " --json": `"state":"possible"`} {
				got := b.run("failover --to b --dry-run --yes" + flag)
				if !strings.Contains(got.stdout, want) || !strings.Contains(got.stderr, cli.DryRunNote) {
					a.t.Errorf("the dry run of a failover%s: %+v, want %q and the note of a dry run", flag, got, want)
				}
			}

			b.Stop()
			if got := runArguments(a.t, http.NoBody, []string{"recover", "--voters", "b", "--yes", "--data", b.cfg.Data}); got.code != 0 {
				a.t.Fatalf("%+v", got)
			}
			b.start()
			b.awaitEnd(code)
		}},
		{"removed-nodes", "a node that is destroyed", func(a *operatedNode, code string) {
			a.addMember().Stop()
			a.Stop()
			if got := runArguments(a.t, http.NoBody, []string{"recover", "--voters", "a", "--yes", "--data", a.cfg.Data}); got.code != 0 {
				a.t.Fatalf("%+v", got)
			}
			a.start()
			a.followAdvice(code, "remove + b --yes")
		}},
		{"placement", "a main zone without members", func(a *operatedNode, code string) {
			a.addMember().Stop()
			a.awaitAdvice("members-down")
			a.run("settings set main-zone b --wait 0")
			a.run("remove b --yes")
			a.followAdvice(code, "settings set main-zone + a")
		}},
	}
}

func listImageRemedies() []remedyRow {
	return []remedyRow{
		{"blobs-lost", "a deleted file", func(a *operatedNode, code string) {
			a.client().pushImage("app", "v1", "first", "")
			lost := digest.FromString(a.client().pushImage("app", "v1", "second", ""))
			a.Stop()
			if err := os.Remove(a.client().blobFile("second")); err != nil {
				a.t.Fatal(err)
			}
			a.start()
			a.followAdvice(code, "broken --rollback + --yes", "rm + app@"+lost.String()+" --yes", "gc --deleted + --yes")
		}},
		{"images-broken", "a deleted layer", func(a *operatedNode, code string) {
			a.client().pushImage("app", "v1", "first", "")
			a.client().pushImage("app", "v1", "second", "")
			a.client().request(http.MethodDelete, "app/blobs/"+digest.FromString("second").String(), "", "", http.StatusAccepted)
			a.followAdvice(code, "broken --rollback + --yes")
		}},
		{"pins", "no image", func(a *operatedNode, code string) {
			a.run("pin add --zone a --repo app")
			a.followAdvice(code, "pin remove + --zone a --repo app")
		}},
		{"quotas", "a full quota", func(a *operatedNode, code string) {
			a.client().pushImage("app", "v1", filler("a", 2), "")
			a.run("quota set app 1KiB")
			a.followAdvice(code, "quota set + app 1GiB")
		}},
	}
}

// listSettingRemedies has no row for "robot rotate", which needs days to pass: see expiring-robot.txt in deploy/test/promises.
func listSettingRemedies() []remedyRow {
	return []remedyRow{
		{"accounts", "teams in an open mesh", func(a *operatedNode, code string) {
			a.run("team add shop")
			a.followAdvice(code, "user add + ann --admin --password-stdin")
		}},
		{"accounts", "a rule from before its upstream", func(a *operatedNode, code string) {
			a.run("apply -f " + a.saveFile("immutable: [{repositories: [docker.io/alpine], tags: ['*']}]"))
			a.run("upstream add docker.io --offline --url " + startUpstream(a.t).URL)
			corrected := strings.Replace(a.run("get").stdout, "docker.io/alpine", "docker.io/library/alpine", 1)
			a.followAdvice(code, "apply + -f "+a.saveFile(corrected))
		}},
		{"apply-differs", "a command", func(a *operatedNode, code string) {
			a.Stop()
			a.cfg.Apply = a.saveFile("quotas: [{repositories: [app], bytes: 1GiB}]")
			a.start()
			a.awaitSuccess("quota remove app")
			a.followAdvice(code, "apply -f + "+a.cfg.Apply)
		}},
		{"bundle-key", "a lost secret", func(a *operatedNode, code string) {
			a.run("bundle key")
			a.loseSecret()
			a.followAdvice(code, "bundle key --replace + --yes")
		}},
		{"webhooks", "a lost secret", func(a *operatedNode, code string) {
			flags := "ci --secret-stdin --url " + startReceiver(a.t, new(atomic.Bool))
			a.stdin = "a secret that is long enough for a webhook"
			a.run("webhook add " + flags)
			a.loseSecret()
			a.followAdvice(code, "webhook set + "+flags)
		}},
		{"webhooks", "a receiver that was gone", func(a *operatedNode, code string) {
			var isGone atomic.Bool
			a.run("webhook add ci --url " + startReceiver(a.t, &isGone))
			isGone.Store(true)
			a.client().pushImage("app", "v1", "first", "")
			a.awaitAdvice(code, "webhook test ci")
			isGone.Store(false)
			a.followAdvice(code, "webhook test ci")
		}},
	}
}

func listUpstreamRemedies() []remedyRow {
	return []remedyRow{
		{"upstreams", "no anonymous pulls", func(a *operatedNode, code string) {
			a.run("user add ann --admin --password-stdin")
			a.run("upstream add hub.test --url " + startUpstream(a.t).URL)
			a.followAdvice(code, "upstream set hub.test --expect-login")
		}},
		{"upstreams", "an expiring certificate", func(a *operatedNode, code string) {
			certificate, key := registrytest.ClientCertificate(time.Now().AddDate(0, 0, 1))
			flags := " --client-cert " + a.saveFile(certificate) + " --client-key " + a.saveFile(key)
			a.run("upstream add hub.test --url https://" + reservePort(a.t) + flags)
			certificate, key = registrytest.ClientCertificate(time.Now().AddDate(1, 0, 0))
			a.followAdvice(code, "upstream set hub.test --client-cert + "+a.saveFile(certificate)+" --client-key "+a.saveFile(key))
		}},
		{"upstream-account", "a wrong password", func(a *operatedNode, code string) {
			hub := startUpstream(a.t)
			user, password := hub.Account()
			a.run("upstream add hub.test --password-stdin --user " + user + " --url " + hub.URL)
			a.run("sync add hub.test/" + hub.Name("app"))
			a.stdin = password
			a.followAdvice(code, "upstream set + hub.test --password-stdin")
		}},
		{"upstream-secret", "a lost secret", func(a *operatedNode, code string) {
			a.run("upstream add hub.test --password-stdin --user ann --url " + startUpstream(a.t).URL)
			a.loseSecret()
			a.followAdvice(code, "upstream set + hub.test --password-stdin")
		}},
		{"syncs", "a missing repository", func(a *operatedNode, code string) {
			hub := startUpstream(a.t)
			repo := "hub.test/" + hub.Name("late")
			a.run("upstream add hub.test --url " + hub.URL)
			a.run("sync add " + repo)
			a.awaitAdvice(code, "sync run")
			hub.Image(hub.Name("late"), "amd64", []int{100}, "v1")
			a.run("sync run " + repo)
			a.awaitEnd(code)
		}},
	}
}

func listSiteRemedies() []remedyRow {
	return []remedyRow{
		{"edge", "an offline centre", func(a *operatedNode, code string) {
			site := a.addSite()
			site.run("upstream offline *")
			a.run("pin add --site shop --repo next")
			site.followAdvice(code, "upstream online '*'")
		}},
		{"edge", "a removed site", func(a *operatedNode, code string) {
			site := a.addSite()
			a.run("edge remove shop")
			site.awaitAdvice(code, "edge add shop --allow")
			if err := os.Rename(a.saveFile(a.run("edge add shop --allow app").stdout), site.cfg.EdgeTokenFile); err != nil {
				a.t.Fatal(err)
			}
			site.awaitEnd(code)
		}},
		{"upstreams", "a site with accounts", func(a *operatedNode, code string) {
			site := a.addSite()
			site.run("user add bob --admin --password-stdin")
			site.followAdvice(code, "upstream set '*' --expect-login")
		}},
		{"scan-access", "wide rights", func(a *operatedNode, code string) {
			a.addSite()
			a.run("robot add ci")
			a.run("apply -f " + a.saveFile("scanning: {robot: scanner}\nrules: [{who: [ci], repositories: ['**'], allow: [pull]}]"))
			a.awaitWarnings(code, "to name accounts and sites", func(texts []string) bool { return len(texts) == 2 })
			closed := a.saveFile("rules: [{who: [ci], repositories: [app], allow: [pull]}]")
			a.followAdvice(code, "apply + -f "+closed, "edge set --allow + app shop")
		}},
		{"sites", "a list that drops most tags", func(a *operatedNode, code string) {
			a.addSite()
			a.run("pin remove --site shop --repo app --yes")
			a.followAdvice(code, "edge resume + shop")
		}},
		{"site-without-image", "a pin outside the site's rights", func(a *operatedNode, code string) {
			a.addSite()
			a.run("edge set shop --allow app")
			a.run("pin add --site shop --repo next")
			a.followAdvice(code, "edge set --allow + ** shop")
		}},
		{"blocked-tags", "a pinned version is blocked", func(a *operatedNode, code string) {
			a.addSite()
			var found admin.Whereabouts
			if err := json.Unmarshal([]byte(a.run("where app:v1 --json").stdout), &found); err != nil {
				a.t.Fatal(err)
			}
			a.run("block add app@" + found.Digest.String() + " --reason bad")
			a.followAdvice(code, "block remove + "+found.Digest.String())
		}},
		{"blocks", "a centre that imports a block", func(a *operatedNode, code string) {
			a.client().pushImage("app", "v1", "first", "")
			site := startOperatedNode(a.t, node.Config{Name: "region"})
			site.run("user add bob --admin --password-stdin")
			site.enrolSite("till")
			block := "app@" + digest.FromString("an image").String() + " --reason bad"
			a.run("block add " + block)
			bundle := a.t.TempDir() + "/b1"
			a.run("bundle export " + bundle + " --repo app")
			site.run("bundle trust " + strings.TrimSpace(a.run("bundle key").stdout) + " --allow app")
			site.run("bundle import " + bundle)
			site.awaitWarnings(code, "to count the block", func(texts []string) bool {
				return strings.Contains(strings.Join(texts, ""), "pass them on")
			})
			site.followAdvice(code, "block add + "+block)
		}},
	}
}

func startUpstream(t *testing.T) *registrytest.Server {
	s, err := registrytest.Start(registrytest.DockerHub)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	s.Image(s.Name("app"), "amd64", []int{100}, "v1")
	return s
}

func startReceiver(t *testing.T, isGone *atomic.Bool) (url string) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if isGone.Load() {
			w.WriteHeader(http.StatusGone)
		}
	}))
	t.Cleanup(s.Close)
	return s.URL
}

const noCommand = "the remedy is work on a machine, a file or the network, and names no command"

// listUntestedRemedies returns the codes without a remedyRow, by the reason.
func listUntestedRemedies() map[string][]string {
	return map[string][]string{
		noCommand: {
			"link-broken", "isolated", "recovery-loss", "metadata-repaired", "overloaded", "certificate-expiry", "certificate-defect", "tls-reload", "log-stalled",
			"secret-rotation", "metadata-unwritable", "upstream-down", "unclassified", "member-duplicate", "mesh-of-two", "zone-spelling",
			"issuer-keys", "node-accounts", "node-token-server", "token-server", "audit-log", "blocked-names", "clock-skew", "level-held",
			"metadata-mismatch", "metadata-waiting", "metadata-outdated", "leader-refused", "stray-node",
			"pulls-failing", "pushes-failing", "disk-unwritable", "member-silent", "setting-unknown",
		},
		"the command only shows details, and changes nothing": {
			"metadata-resync", "blobs-uncounted", "blobs-short", "blobs-in-one-zone", "blobs-unavailable", "pin-blobs-missing", "disk-full",
			"blobs-in-one-domain", "bucket-failing",
			"disk-low", "sealed-values", "apply-failing", "running-images", "machines-bypass", "machines-unknown", "signing",
			"blocked-running", "site-running-images", "sites-outdated",
		},
		"the commands are those of SECURITY.md, which the theft drill runs":                         {"secrets-stolen"},
		"it needs the data of an old release; make upgrade follows it":                              {"upgrade-unfinished", "mesh-open"},
		"no command can store such an entry; see TestStoredUnsafeSettingsStayAndWarn":               {"settings-unsafe"},
		"it needs a scanner; see TestOldResultOrDatabaseWarns":                                      {"scan-result"},
		"it needs an S3 server; see TestStatusFollowsSaves":                                         {"bucket-saves"},
		"it compares the members' speeds, so the machine's load would decide":                       {"member-slow"},
		"it needs voters in three zones, whose elections depend on the machine's load":              {"voter-placement"},
		"it begins an hour after a change; see TestLossOfAMigratedRegistryIsAnnouncedAndHeld":       {"retention"},
		"it needs a browser's logins at an identity provider; see TestSSOAccountsFollowNewSubjects": {"node-sso"},
		"it needs an identity provider's accounts up to their limit":                                {"sso"},
	}
}

// The reference lists all codes, because a test of package node fails while it is stale.
func TestEveryWarningHasARemedyRow(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../../docs/reference/warnings.md")
	if err != nil {
		t.Fatal(err)
	}
	reasons := map[string]string{}
	for _, row := range listRemedyRows() {
		reasons[row.code] = "tested"
	}
	for reason, codes := range listUntestedRemedies() {
		for _, code := range codes {
			if reasons[code] != "" {
				t.Errorf("%s is listed twice", code)
			}
			reasons[code] = reason
		}
	}
	tableRow := regexp.MustCompile("(?m)^\\| `([a-z-]+)` \\| (?:critical|warning|info) \\|.*")
	for _, match := range tableRow.FindAllStringSubmatch(string(page), -1) {
		code := match[1]
		if reasons[code] == "" || (reasons[code] == noCommand && strings.Contains(match[0], "flotilla ")) {
			t.Errorf("%s needs a remedyRow, or a reason in listUntestedRemedies", code)
		}
		delete(reasons, code)
	}
	for code := range reasons {
		t.Errorf("there is no warning %s", code)
	}
}
