package node

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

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
