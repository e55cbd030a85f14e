package node

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

func TestSlowLeaderIsNamedAndReplaced(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, steady)
		c.awaitVoters(3)
		at := c.leader(0, 1, 2)
		slow := c.nodes[at]
		slow.running.Go(func() {
			for ; t.Context().Err() == nil; <-time.After(100 * time.Millisecond) {
				slow.observeLogWrite(8 * time.Second)
			}
		})
		for _, n := range c.nodes {
			c.await("another leader at "+n.cfg.Name, func() error {
				if leader := n.catalog.Status().Leader; leader == "" || leader == slow.id() {
					return fmt.Errorf("the leader is %q", leader)
				}
				return nil
			})
			c.await("one warning at "+n.cfg.Name, func() error {
				found := slices.DeleteFunc(n.Status(t.Context()).Warnings, func(w admin.Warning) bool { return w.Code != "member-slow" })
				if len(found) != 1 || !strings.HasPrefix(found[0].Message, slow.cfg.Name+" is much slower") {
					return fmt.Errorf("warnings %v", found)
				}
				return nil
			})
		}
		if want := `flotilla_slow_delay_seconds{cause="disk"} 8`; !strings.Contains(string(c.do(at, http.StatusOK, "GET", "/metrics", nil).body), want) {
			t.Errorf("the metrics lack %s", want)
		}
		c.exchangeImages("app", 0, 1, 2)
	})
}
