package node

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// TestMetricsNameTheNode: dashboards join the other metrics with what a node is called.
func TestMetricsNameTheNode(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Version, cfg.Zone = "v1.2.3", "paris" })
		text := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body)
		if want := `flotilla_info{name="` + c.cfgs[0].Name + `",version="v1.2.3",zone="paris"} 1` + "\n"; !strings.Contains(text, want) {
			t.Errorf("the metrics lack %s", want)
		}
		checkMetricsAreListed(t, c.nodes[0])
		// An operator reads one help text at a time.
		for _, help := range regexp.MustCompile(`(?m)^# HELP flotilla_.*$`).FindAllString(text, -1) {
			if regexp.MustCompile(`\w+ (Of )?(These|Those|Their|They|It|Of these)\b`).MatchString(help) || !strings.HasSuffix(help, ".") {
				t.Errorf("does not make sense alone: %s", help)
			}
		}
	})
}

// metricAt returns the value of a metric in what /metrics answers, -1 where it lacks it.
func metricAt(text, name string) float64 {
	found := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + ` (\S+)$`).FindStringSubmatch(text)
	if found == nil {
		return -1
	}
	v, err := strconv.ParseFloat(found[1], 64)
	if err != nil {
		return -1
	}
	return v
}

// TestTimingsAndBackup: a push, a backup and a wrong password show in the metrics, and the
// time of the backup outlives a restart.
func TestTimingsAndBackup(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.push(0, "app", "v1", newImage(1000))
		scrape := func() string { return string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil).body) }
		text := scrape()
		for _, name := range []string{
			`flotilla_http_response_start_seconds_count{route="manifest"}`, "flotilla_raft_commit_seconds_count",
			"flotilla_raft_log_write_seconds_count", "flotilla_raft_elections_total",
		} {
			if metricAt(text, name) < 1 {
				t.Errorf("%s is %v after a push", name, metricAt(text, name))
			}
		}
		const backup = "flotilla_backup_last_timestamp_seconds"
		if metricAt(text, backup) != -1 {
			t.Error("there is a last backup before the first one")
		}
		before := time.Now().Truncate(time.Second)
		if err := c.nodes[0].archiver.Backup(t.Context(), io.Discard, false); err != nil {
			t.Fatal(err)
		}
		at := metricAt(scrape(), backup)
		if at < float64(before.Unix()) {
			t.Fatalf("the last backup was at %v", at)
		}
		if _, _, err := c.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", true); err != nil {
			t.Fatal(err)
		}
		c.do(0, http.StatusUnauthorized, http.MethodGet, "/v2/", nil)
		c.do(0, http.StatusUnauthorized, http.MethodGet, "/v2/", nil, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("root:guessed")))
		if got := metricAt(scrape(), `flotilla_auth_refused_total{reason="password"}`); got != 1 {
			t.Errorf("%v logins were refused, want the one with a wrong password", got)
		}
		c.nodes[0].Stop()
		c.restart(0)
		if again := metricAt(scrape(), backup); again != at {
			t.Errorf("after a restart the last backup was at %v, before it at %v", again, at)
		}
	})
}

// TestMetricsPort: with a port of their own, the metrics are there and not on the public one.
func TestMetricsPort(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.MetricsListen = "127.0.0.1:0" })
		get := func(path string) (int, string) {
			resp, err := simnet.Of(t).Client().Get(fmt.Sprintf("http://%s%s", c.nodes[0].metricsLn.Addr(), path))
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			b, err := io.ReadAll(resp.Body)
			if err != nil {
				t.Fatal(err)
			}
			if got := resp.Header.Get("Cache-Control"); got != "no-store" {
				t.Errorf("%s has Cache-Control %q", path, got)
			}
			return resp.StatusCode, string(b)
		}
		if status, text := get("/metrics"); status != http.StatusOK || !strings.Contains(text, "flotilla_members 1\n") {
			t.Errorf("%d %.200s", status, text)
		}
		if status, _ := get("/v2/"); status != http.StatusNotFound {
			t.Errorf("the metrics port answers %d to /v2/", status)
		}
		c.do(0, http.StatusNotFound, http.MethodGet, "/metrics", nil)
		if err := (Config{MetricsListen: "5003"}).Check(); err == nil || !strings.Contains(err.Error(), "--metrics-listen") {
			t.Errorf("a port without a colon: %v", err)
		}
	})
}

func TestMetricsHideSyncNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		upstream := c.outside(0, registrytest.Plain)
		upstream.Image("payroll", "amd64", []int{100}, "v1")
		c.sync(0, admin.Sync{Repo: upstream.Host + "/payroll"})
		c.synced(0, upstream.Host+"/payroll")
		for _, name := range []string{"root", "ann"} {
			c.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"kind":"user","name":"`+name+`","password":"long enough","admin":`+fmt.Sprint(name == "root")+`}`)...)
		}
		basic := func(login string) string { return "Basic " + base64.StdEncoding.EncodeToString([]byte(login)) }
		for authorization, seesNames := range map[string]bool{
			"":                              false,
			basic("ann:long enough"):        false,
			basic("root:wrong"):             false,
			basic("root:long enough"):       true,
			"Bearer " + c.token(time.Now()): true,
		} {
			metrics := string(c.do(0, http.StatusOK, http.MethodGet, "/metrics", nil, "Authorization", authorization).body)
			hasSummary := strings.Contains(metrics, `flotilla_sync_last_success_timestamp_seconds{sync="(private)"}`)
			if strings.Contains(metrics, "payroll") != seesNames || hasSummary == seesNames {
				t.Errorf("%q: summary: %t, want names: %t", authorization, hasSummary, seesNames)
			}
		}
	})
}

func TestSummarizeSyncs(t *testing.T) {
	t.Parallel()
	oldest := time.Unix(100, 0)
	got := summarizeSyncs([]admin.SyncStatus{{Succeeded: oldest.Add(time.Hour), Failed: 1}, {Succeeded: oldest}, {Failed: 2}})
	if !got.Succeeded.Equal(oldest) || got.Failed != 3 {
		t.Errorf("got %+v", got)
	}
}

// awaitWarningGauge scrapes node i until flotilla_warnings has the value want for code.
func (c *cluster) awaitWarningGauge(i int, code, severity string, want int) {
	c.t.Helper()
	line := fmt.Sprintf("\nflotilla_warnings{code=%q,severity=%q} %d\n", code, severity, want)
	for began := time.Now(); !strings.Contains(string(c.do(i, http.StatusOK, http.MethodGet, "/metrics", nil).body), line); time.Sleep(2 * time.Second) {
		if time.Since(began) > patience {
			c.t.Fatalf("the metrics of node %d lack %s", i, line)
		}
	}
}

// TestLeaderExportsWarningsOfTheMesh asks for no status, as in a mesh that only Prometheus looks at.
func TestLeaderExportsWarningsOfTheMesh(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 2)
		if _, age := c.nodes[0].assessment.load(); age < time.Hour {
			t.Error("the leader has asked the members before any scrape")
		}
		c.awaitWarningGauge(0, "mesh-of-two", admin.SeverityInfo, 1)
		c.awaitWarningGauge(1, "members-down", admin.SeverityWarning, 0)
		time.Sleep(time.Second)
		if _, age := c.nodes[1].assessment.load(); age < time.Hour {
			t.Error("a scrape has made a follower ask the members")
		}
		c.nodes[1].Stop()
		c.awaitWarningGauge(0, "members-down", admin.SeverityWarning, 1)
		c.restart(1)
		c.awaitWarningGauge(0, "members-down", admin.SeverityWarning, 0)
	})
}

// listOwnAlerts returns the alert of each code that the general alerts leave out.
func listOwnAlerts() map[health.Code]string {
	return map[health.Code]string{
		health.BlobsLost: "FlotillaBlobsLost", health.BlobsUnavailable: "FlotillaBlobsUnavailable", health.DiskFull: "FlotillaDiskFull",
		health.NoQuorum: "FlotillaNoLeader", health.Isolated: "FlotillaNodeCutOff", health.MetadataRepaired: "FlotillaMetadataRepaired",
		health.MembersDown: "FlotillaNodesDown", health.LinkBroken: "FlotillaLinkBroken", health.SurvivalGoal: "FlotillaGoalNotMet",
		health.DiskFailing: "FlotillaDiskDamage", health.CertificateExpiry: "FlotillaCertificateExpires", health.ClockSkew: "FlotillaClockWrong",
		health.ApplyFailing: "FlotillaConfigurationNotApplied", health.AuditLog: "FlotillaAuditLogFails",
		health.UpstreamDown: "FlotillaUpstreamUnreachable", health.UpstreamAccount: "FlotillaUpstreamLoginRefused",
		health.UpstreamSecret: "FlotillaUpstreamSecretUnreadable", health.Syncs: "FlotillaSyncBehind", health.Pins: "FlotillaPinsUnfulfilled",
		health.RunningImages: "FlotillaRunningImagesNotHeld", health.MachinesBypass: "FlotillaMachinesBypassMesh", health.ScanResult: "FlotillaScanOld",
		health.SecretsStolen: "FlotillaSecretsStolen", health.SecretRotation: "FlotillaSecretChangeUnfinished",
		health.Quotas: "FlotillaQuotaNearlyFull", health.Retention: "FlotillaRetentionHeld", health.Webhooks: "FlotillaWebhookBehind",
		health.Sites: "FlotillaSitesFailing", health.Edge: "FlotillaEdgeNotFollowing",
		health.BucketFailing: "FlotillaBucketFailing", health.BucketSaves: "FlotillaBucketNotSaved",
		health.BlockedRunning: "FlotillaBlockedImageRunning", health.SiteRunningImages: "FlotillaSitesRunUnstoredImages",
	}
}

func TestEveryWarningHasOneAlert(t *testing.T) {
	t.Parallel()
	rules, err := os.ReadFile("../deploy/helm/monitoring/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	leftOut := map[string][]string{} // by the severity of the general alert
	for _, match := range regexp.MustCompile(`flotilla_warnings\{severity="(\w+)",((?:\s*code!~"[a-z|-]+",?)+)\}`).FindAllStringSubmatch(string(rules), -1) {
		leftOut[match[1]] = regexp.MustCompile(`[a-z-]+`).FindAllString(strings.ReplaceAll(match[2], "code!~", ""), -1)
	}
	ownAlerts := listOwnAlerts()
	for _, k := range health.Kinds {
		codes, hasGeneralAlert := leftOut[k.Severity]
		isCovered := hasGeneralAlert && !slices.Contains(codes, string(k.Code))
		switch own := ownAlerts[k.Code]; {
		case own == "" && !isCovered && k.Severity != admin.SeverityInfo:
			t.Errorf("no alert covers %s", k.Code)
		case own != "" && isCovered:
			t.Errorf("%s raises both %s and a general alert", k.Code, own)
		case own != "" && !strings.Contains(string(rules), "- alert: "+own+"\n"):
			t.Errorf("there is no alert %s for %s", own, k.Code)
		}
	}
}
