package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// awaitHeadline returns the first status at node i whose health begins with prefix, as a problem of the mesh.
func (c *cluster) awaitHeadline(i int, prefix string) (s admin.Status) {
	c.t.Helper()
	c.await("the health "+prefix, func() error {
		s = c.nodes[i].Status(c.t.Context())
		if !strings.HasPrefix(s.Health, prefix) || !s.IsMeshProblem {
			return fmt.Errorf("health %q, notes %q", s.Health, s.Notes)
		}
		return nil
	})
	return s
}

func TestHeadlineOfExpiredCertificate(t *testing.T) {
	t.Parallel()
	for name, delay := range map[string]time.Duration{"reported in time": 0, "reported late": 1100 * time.Millisecond} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				cert, key := writePairUntil(t, t.TempDir(), 1, time.Now().Add(20*time.Second))
				c := newCluster(t, 2, withProductionTiming, func(cfg *Config) {
					cfg.Zone = "a" // its gossip tolerates the delay
					if cfg.Name == "n1" {
						cfg.TLSCert, cfg.TLSKey = cert, key
					}
				})
				c.noted(0, "n1: the certificate of the public port expires at", true)
				if w, _ := findWarning(c.nodes[0].Status(t.Context()), "certificate-expiry"); w.Severity != admin.SeverityWarning {
					t.Errorf("before the expiry: %+v", w)
				}
				simnet.Of(t).Delay("n0", "n1", delay)
				s := c.awaitHeadline(0, "n1: the certificate of the public port expired")
				if w, _ := findWarning(s, "certificate-expiry"); w.Severity != admin.SeverityCritical {
					t.Errorf("after the expiry: %+v", w)
				}
			})
		})
	}
}

func TestHeadlineOfMemberWithoutReport(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 3, withProductionTiming)
		c.awaitVoters(3)
		_ = c.nodes[2].peerServer.Close() // gossip, Raft and handshakes go on
		c.awaitHeadline(0, "n2 is up, but does not report")
		c.nodes[2].Stop()
		c.restart(2)
		c.noted(0, "n2 is up, but does not report", false)
	})
}

func TestHeadlineOfMemberInEveryBrokenLink(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newCluster(t, 3, withProductionTiming)
		c.awaitVoters(3)
		c.changeLinksOf(1, func(a, b string) { simnet.Of(t).LimitPacketSize(a, b, 1280) })
		c.push(0, "app", "v1", newImage(40<<10))
		c.awaitHeadline(0, "n1 has broken links with n0, n2")
	})
}

// TestWrongClocks: a clock is named from when on logins fail.
func TestWrongClocks(t *testing.T) {
	for _, row := range []struct {
		ahead time.Duration
		want  []string
	}{
		{59 * time.Second, nil},
		{-30 * time.Second, nil},
		{90 * time.Second, []string{"the clock of n3 is 1m30s ahead: set it by NTP; logins fail at a difference of 5 minutes"}},
		{-24 * time.Hour, []string{"the clock of n3 is 24h0m0s behind: set it by NTP; logins fail at a difference of 5 minutes"}},
	} {
		s := admin.Status{Members: []admin.MemberStatus{{Name: "n1"}, {Name: "n3", ClockAhead: row.ahead}}}
		if got := clockSkewWarnings(s); !slices.Equal(got, row.want) {
			t.Errorf("%v: %q, want %q", row.ahead, got, row.want)
		}
	}
}

func TestHeadlineOfClocksThatBreakLogins(t *testing.T) {
	sources := slices.DeleteFunc(new(Node).statusFeature().warnings, func(s health.Source) bool { return s.Code != health.ClockSkew })
	for _, row := range []struct {
		second, third time.Duration
		isCritical    bool
	}{
		{0, 4 * time.Minute, false},
		{0, time.Hour, true},
		{0, -time.Hour, true},
		{-3 * time.Minute, 3 * time.Minute, true},
	} {
		s := admin.Status{Members: []admin.MemberStatus{{Name: "n1"}, {Name: "n2", ClockAhead: row.second}, {Name: "n3", ClockAhead: row.third}}}
		for _, w := range health.Collect(t.Context(), s, nil, sources, nil) {
			s.Warnings = append(s.Warnings, w.Warning)
		}
		s.Health = "ok"
		s.JudgeWarnings()
		if (s.Health != "ok") != row.isCritical {
			t.Errorf("%+v: the health is %q beside %+v", row, s.Health, s.Warnings)
		}
	}
}
