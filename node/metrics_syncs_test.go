package node

import (
	"encoding/base64"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

func TestMetricsHideSyncNames(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		upstream := c.outside(0, registrytest.Plain)
		upstream.Image("payroll", "amd64", []int{100}, "v1")
		c.sync(0, Sync{Repo: upstream.Host + "/payroll"})
		c.synced(0, upstream.Host+"/payroll")
		for _, name := range []string{"root", "ann"} {
			c.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"kind":"user","name":"`+name+`","password":"long enough"}`)...)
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
	got := summarizeSyncs([]SyncStatus{{Succeeded: oldest.Add(time.Hour), Failed: 1}, {Succeeded: oldest}, {Failed: 2}})
	if !got.Succeeded.Equal(oldest) || got.Failed != 3 {
		t.Errorf("got %+v", got)
	}
}
