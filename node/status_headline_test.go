package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// awaitHeadline returns the first status at node i whose health begins with prefix, as a problem of the mesh.
func (c *cluster) awaitHeadline(i int, prefix string) (s Status) {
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
