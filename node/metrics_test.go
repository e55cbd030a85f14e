package node

import (
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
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
