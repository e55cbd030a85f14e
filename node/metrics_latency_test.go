package node

import (
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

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
		if err := c.nodes[0].Backup(t.Context(), io.Discard, false); err != nil {
			t.Fatal(err)
		}
		at := metricAt(scrape(), backup)
		if at < float64(before.Unix()) {
			t.Fatalf("the last backup was at %v", at)
		}
		if _, _, err := c.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", false); err != nil {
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
