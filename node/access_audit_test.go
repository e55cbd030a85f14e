package node

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// awaitAuditLine returns the first line of node 0's audit log that has all parts. A node writes it after its response.
func (c *cluster) awaitAuditLine(parts ...string) (found string) {
	c.t.Helper()
	c.await("a line in the audit log", func() error {
		log, err := os.ReadFile(c.cfgs[0].AuditLog)
		for found = range strings.Lines(string(log)) {
			if !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(found, part) }) {
				return nil
			}
		}
		return fmt.Errorf("none has %q: %v", parts, err)
	})
	return found
}

func (c *cluster) readAuditTrail(i int, query string) (list admin.AuditList) {
	c.t.Helper()
	if err := json.Unmarshal(c.operate(i, http.StatusOK, http.MethodGet, "audit"+query).body, &list); err != nil {
		c.t.Fatal(err)
	}
	return list
}

func withAuditLog(t *testing.T) func(*Config) {
	return func(cfg *Config) { cfg.AuditLog = filepath.Join(t.TempDir(), "audit.log") }
}

// TestEveryOperationIsAudited takes its requests from the OpenAPI description, so it covers new operations too.
func TestEveryOperationIsAudited(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		document, err := openapi.Document()
		if err != nil {
			t.Fatal(err)
		}
		var description struct {
			Paths map[string]map[string]struct {
				OperationID string
				Responses   map[string]struct{ Content map[string]json.RawMessage }
			}
		}
		if err := json.Unmarshal(document, &description); err != nil {
			t.Fatal(err)
		}
		c := newCluster(t, 1, withAuditLog(t))
		c.applyDocument("accounts: [{name: ann, admin: true, password: a long password}]")
		operations := openapi.Operations()
		checked := 0
		for template, methods := range description.Paths {
			for method, op := range methods {
				content := op.Responses["200"].Content
				isExport := content != nil && content["application/json"] == nil && op.OperationID != "getImageFile" // that is a pull
				if method == "get" && !isExport {
					continue
				}
				header := []string{"X-Request-Id", "of-" + op.OperationID, "Authorization", "Bearer " + c.token(time.Now())}
				if template == "/flotilla/v1/machines" && method == "post" { // only refusals of reports are logged
					header[3] = "Basic " + base64.StdEncoding.EncodeToString([]byte("ann:wrong"))
				}
				path := regexp.MustCompile(`\{\w+\}`).ReplaceAllString(template, "none")
				if slices.Contains(operations[strings.ToUpper(method)+" "+template].Params, "repo") {
					path += "?repo=app"
				}
				if slices.Contains(operations[strings.ToUpper(method)+" "+template].Params, "ref") {
					path += "&ref=v1"
				}
				if _, err := c.try(0, strings.ToUpper(method), path, nil, header...); err != nil {
					t.Fatal(err)
				}
				c.awaitAuditLine(`"request":"of-`+op.OperationID+`"`, `"operation":"`+op.OperationID+`"`)
				checked++
			}
		}
		if checked < 60 {
			t.Errorf("only %d operations were found", checked)
		}
	})
}

// TestAuditTellsTheWholeChange reads the trail at another node than the one that served the requests, which alone has
// an audit log, and then in a mesh that was restored from a backup.
func TestAuditTellsTheWholeChange(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, withAuditLog(t), steady)
		c.add(steady, func(cfg *Config) { cfg.AuditLog = "" })
		c.awaitUp()
		var rules string
		for i := range 8 {
			const rule = "  - {who: [ann, somebody-with-a-long-name], repositories: [a-long-folder/%d], allow: [pull, push, list]}\n"
			rules += fmt.Sprintf(rule, i)
		}
		var archive []byte
		for i, row := range []struct {
			request, body string
			status        int
			operation     string
			want          string // in the line and in the entry
		}{
			{"POST accounts", `{"name":"ann","kind":"user","password":"a long password"}`, 201, "addAccount", `"key":"auth/account/ann"`},
			{"POST accounts", `{"name":"r","kind":"robot"}`, 201, "addAccount", `"after":"{\"hash\":\"(hidden)\",\"kind\":\"robot\"`},
			{"POST accounts", `{"name":"r2","kind":"robot","admin":true}`, 201, "addAccount", `"after":"{\"admin\":true,`},
			{"POST accounts/r/secret", `{}`, 200, "rotateAccountSecret", `"field":"hash","before":"(hidden)","after":"(hidden)"`},
			{"DELETE accounts/r", "", 200, "removeAccount", `"key":"auth/account/r","before":"{`},
			{"PUT settings/copies?value=1", "", 202, "setCopies", `{"key":"settings","field":"copies","before":"3","after":"1"}`},
			{"PUT gc/untagged?after=24h", "", 202, "setUntaggedRetention", `"field":"keepUntagged","before":"forever","after":"24h0m0s"`},
			{"PUT policy", "rules:\n" + rules + `anonymous: {pull: ["**"]}`, 200, "applyConfiguration", `"diff":[{"key":"auth/policy","field":"anonymous.pull","after":"[\"**\"]"}`},
			{"PUT policy", "settings: {copies: 2}", 200, "applyConfiguration", `"field":"copies","before":"1","after":"2"`},
			{"DELETE tokens", "", 200, "revokeTokens", `"key":"auth/token-keys"`},
			{"POST gc?deleted", "", 202, "collectGarbage", `"parameters":{"deleted":"true"}`},
			{"DELETE members/n1/drain", "", 202, "cancelDrain", `"parameters":{"member":"n1"}`},
			{"POST backup?blobs=1&best-effort=false&ns=a", "", 200, "createBackup", `"parameters":{"blobs":"true"}`},
		} {
			method, path, _ := strings.Cut(row.request, " ")
			id := fmt.Sprint("row", i)
			archive = c.do(0, row.status, method, "/flotilla/v1/"+path, []byte(row.body), "X-Request-Id", id, "Authorization", "Bearer "+c.token(time.Now())).body
			if line := c.awaitAuditLine(`"request":"` + id + `"`); !strings.Contains(line, `"operation":"`+row.operation+`"`) || !strings.Contains(line, row.want) {
				t.Errorf("%s: the log lacks %s in %s", row.request, row.want, line)
			}
			e := c.readAuditTrail(1, "?n=1").Entries[0]
			encoded, _ := json.Marshal(e)
			if e.Number != uint64(i+1) || e.Operation != row.operation || e.Account != "operator" || e.Node != "n0" || e.Remote == "" || e.Request != id || e.Time.IsZero() || !strings.Contains(string(encoded), row.want) {
				t.Errorf("%s: the trail lacks %s in %s", row.request, row.want, encoded)
			}
		}
		c.awaitAuditLine(`"changes":"`, `…"`) // the released field marks its cut

		newest := c.readAuditTrail(0, "?n=1").Entries[0]
		c.operate(0, http.StatusOK, http.MethodPut, "policy?dry-run", []byte("settings: {copies: 1}")...)
		c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte("settings: {copies: 2}")...)
		c.operate(0, http.StatusNotFound, http.MethodDelete, "accounts/nobody")
		for query, want := range map[string]int{
			"": int(newest.Number), "?operation=addaccount": 3, "?operation=addAccount&before=3": 2, "?account=ann": 0, "?text=account/r2": 1,
			"?until=2020-01-01": 0, "?since=2020-01-01&n=2": 2, "?since=" + newest.Time.Add(time.Second).Format(time.RFC3339): 0,
		} {
			if got := len(c.readAuditTrail(0, query).Entries); got != want {
				t.Errorf("%q selects %d entries, want %d", query, got, want)
			}
		}
		c.operate(0, http.StatusBadRequest, http.MethodGet, "audit?since=soon")

		restored := newCluster(t, 1)
		restored.operate(0, http.StatusOK, http.MethodPost, "restore", archive...)
		entries := restored.readAuditTrail(0, "").Entries
		if entries[0].Operation != "restoreBackup" || entries[len(entries)-1].Request != "row0" || len(entries) < int(newest.Number) {
			t.Errorf("after a restore: %+v", entries)
		}
	})
}

func TestAuditHasNoSecrets(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t, withAuditLog(t))
		secrets := []string{"hunter2", "a long password", "flr_", "fle_", "fls_", "$2a$"}
		for _, version := range []string{"hunter2-first-0123456789", "hunter2-second-0123456789"} {
			h.applyDocument(strings.ReplaceAll(`
accounts: [{name: ann, admin: true, password: SECRET}]
robots: [{name: builder, secret: SECRET}]
upstreams: [{host: a.example, offline: true, username: ann, password: SECRET}]
webhooks: [{name: chat, url: "http://127.0.0.1:1/SECRET?key=SECRET", secret: SECRET, secretHeader: X-Token}]
login: {issuer: "https://127.0.0.1:1", client: registry, who: ["*"], secret: SECRET}
`, "SECRET", version))
		}
		h.administer(http.MethodPost, "accounts", `{"name":"r","kind":"robot"}`)
		h.administer(http.MethodPost, "accounts/r/secrets", `{"keepOld":3600000000000}`)
		h.administer(http.MethodPatch, "upstreams?host=a.example", `{"password":"hunter2-third"}`)
		h.administer(http.MethodPost, "bundles/key", "")
		h.administer(http.MethodPost, "secrets/theft", "")
		h.administer(http.MethodPost, "sites", `{"name":"shop-0","allow":["pos/**"]}`)
		h.administer(http.MethodDelete, "tokens?ns=hunter2", "")
		h.operate(0, http.StatusBadRequest, http.MethodDelete, "tokens?access_token=hunter2")
		h.try(0, http.MethodDelete, "/flotilla/v1/upstreams?host=https://ann:hunter2@a.example", nil, "Authorization", "Bearer "+h.token(time.Now()))
		var token admin.EnrolmentToken
		if err := json.Unmarshal(h.administer(http.MethodPost, "site-tokens", `{"name":"shops","names":"shop-*","uses":5,"allow":["pos/**"]}`), &token); err != nil {
			t.Fatal(err)
		}
		before := h.readAuditTrail(0, "")

		enrolment, _ := json.Marshal(sitelist.EnrolRequest{Token: token.Token, Name: "shop-1", MeshID: "4e1d7c6a-8b2f-4f0e-b9a3-5c7d9e1f2a34", SecretHash: strings.Repeat("ab", 32)})
		h.do(0, http.StatusOK, http.MethodPost, sitelist.EnrolPath, enrolment)
		h.awaitAuditLine(`"operation":"enrolSite"`)
		if after := h.readAuditTrail(0, ""); len(after.Entries) != len(before.Entries) {
			t.Errorf("enrolments can displace the trail: %+v", after.Entries[0])
		}

		// Whatever the mesh stores of a secret is a long text without spaces, such as a hash or a sealed value.
		stored, err := h.nodes[0].catalog.Settings("")
		sites, sitesErr := h.nodes[0].catalog.SiteRecords(nil)
		if err != nil || sitesErr != nil {
			t.Fatal(err, sitesErr)
		}
		storedSecret := regexp.MustCompile(`"(?i:\w*hash|sealed\w*|key|generation)":"([^"]{16,})"`)
		for _, record := range append(stored, sites...) {
			for _, match := range storedSecret.FindAllSubmatch(record.Value, -1) {
				secrets = append(secrets, string(match[1]))
			}
		}
		if len(secrets) < 18 {
			t.Fatalf("the test has found only these stored secrets: %q", secrets)
		}
		log, err := os.ReadFile(h.cfgs[0].AuditLog)
		if err != nil {
			t.Fatal(err)
		}
		for place, text := range map[string]string{"log": string(log), "trail": string(h.administer(http.MethodGet, "audit", ""))} {
			for _, secret := range secrets {
				if strings.Contains(text, secret) {
					t.Errorf("the %s has %s:\n%s", place, secret, text)
				}
			}
			for _, key := range []string{"auth/account/builder", "upstream/a.example", "webhook/chat", "auth/login", "auth/token-keys", "bundle-key/", "theft/", "site/shop-0", "token/shops"} {
				if !strings.Contains(text, `"key":"`+key) {
					t.Errorf("the %s lacks the change of %s", place, key)
				}
			}
		}
	})
}

func TestAppliedFileIsAudited(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		file := mountVersion(t, t.TempDir(), robotDocument, firstSecret)
		c := newCluster(t, 1, withAuditLog(t), func(cfg *Config) { cfg.Apply = file })
		line := c.awaitAuditLine(`"operation":"applyFile"`, `"file":`, `"changes":"`, `"diff":[{"key":"auth/account/ci","after":"{\"admin\":true`)
		c.awaitLogin(0, firstSecret)
		list := c.readAuditTrail(0, "?operation=applyFile")
		if strings.Contains(line, firstSecret) || len(list.Entries) != 1 || len(list.Warnings) != 0 {
			t.Errorf("the line is %s and the trail %+v", line, list)
		}
	})
}

// TestOrdinaryAccountsHaveTheirOwnRoomInTheTrail complements the tests of package state, which fill that room.
func TestOrdinaryAccountsHaveTheirOwnRoomInTheTrail(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.applyDocument("accounts: [{name: ann, admin: true, password: the old password}, {name: eve, password: the old password}]")
		change, _ := json.Marshal(admin.PasswordChange{Old: "the old password", New: "the new password"})
		for name, isAdmin := range map[string]bool{"ann": true, "eve": false} {
			c.do(0, http.StatusOK, http.MethodPost, "/flotilla/v1/password", change, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(name+":the old password")))
			found, err := c.nodes[0].catalog.AuditTrail(t.Context(), metadata.AuditQuery{N: 10, Match: func(e metadata.AuditEntry) bool { return e.Account == name }})
			if err != nil || len(found.Items) != 1 || found.Items[0].ByAdmin != isAdmin {
				t.Errorf("the entries of %s: %+v, %v", name, found.Items, err)
			}
		}
	})
}

func TestAbandonedBackupIsAudited(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.push(0, "app", "v1", newImage(16<<20)) // more than the buffers of a socket hold
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, c.url(0, "/flotilla/v1/backup?blobs"), nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Authorization", "Bearer "+c.token(time.Now()))
		resp, err := simnet.Of(t).Client().Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		c.await("the entry of the backup", func() error {
			if entries := c.readAuditTrail(0, "?operation=createBackup").Entries; len(entries) != 1 {
				return fmt.Errorf("the trail has %+v", entries)
			}
			return nil
		})
	})
}
