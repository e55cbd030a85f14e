package node

import (
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// sickNode is the index of the node that a faultyZone makes ill.
const sickNode = 2

// faultyZone is three nodes of one zone. Each of its cause methods begins a fault of sickNode, and returns the repair.
type faultyZone struct {
	*cluster
	firewall   *peerFirewall
	client     *http.Client // accepts any certificate
	certDir    string
	clockAhead atomic.Int64 // nanoseconds
	syncDelay  atomic.Int64 // nanoseconds
}

func newFaultyZone(t *testing.T, hasSmallDisk bool) *faultyZone {
	z := &faultyZone{certDir: t.TempDir()}
	z.client = &http.Client{Transport: &http.Transport{DialContext: simnet.Of(t).DialContext, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	t.Cleanup(z.client.CloseIdleConnections)
	disk := t.TempDir()
	if hasSmallDisk {
		mount(t, disk, 256<<20)
	}
	z.cluster, z.firewall = newFirewalledZone(t, func(cfg *Config) {
		if cfg.Name != fmt.Sprint("n", sickNode) {
			return
		}
		cfg.Data = filepath.Join(disk, "data")
		cfg.TLSCert, cfg.TLSKey = writePairUntil(t, z.certDir, 1, time.Now().Add(time.Hour))
		cfg.catalogClock = func() time.Time { return time.Now().Add(time.Duration(z.clockAhead.Load())) }
		cfg.probeDisk = func() { time.Sleep(time.Duration(z.syncDelay.Load())) }
	})
	return z
}

func (z *faultyZone) failOnError(err error) {
	z.t.Helper()
	if err != nil {
		z.t.Fatal(err)
	}
}

// fetchCheck returns the answer of sickNode to the balancer's check.
func (z *faultyZone) fetchCheck() (status int, body string) {
	resp, err := z.client.Get("https://" + z.nodes[sickNode].Addr() + preferredPath)
	z.failOnError(err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	z.failOnError(err)
	return resp.StatusCode, string(text)
}

func (z *faultyZone) awaitCheck(wantStatus int, wantText string) {
	z.t.Helper()
	z.await(fmt.Sprint(wantStatus, " with ", wantText), func() error {
		status, body := z.fetchCheck()
		if status != wantStatus || !strings.Contains(body, wantText) {
			return fmt.Errorf("%d %s", status, body)
		}
		return nil
	})
}

func (z *faultyZone) causeExpiredCertificate() (repair func()) {
	writePairUntil(z.t, z.certDir, 2, time.Now().Add(-time.Hour))
	return func() { writePairUntil(z.t, z.certDir, 3, time.Now().Add(time.Hour)) }
}

// causeWrongClock is repaired without a step of the system's clock, as when the other nodes' clocks are set.
func (z *faultyZone) causeWrongClock() (repair func()) {
	z.addAnnAndCI()
	n := z.nodes[sickNode]
	z.clockAhead.Store(int64(time.Hour))
	n.measureClockSkew(z.t.Context())
	return func() {
		z.clockAhead.Store(int64(3 * time.Hour))
		z.await("a comparison, so that the next is a whole interval away", func() error {
			if ahead := time.Duration(n.clockAhead.Load()); ahead < 2*time.Hour {
				return fmt.Errorf("%v ahead", ahead)
			}
			return nil
		})
		z.clockAhead.Store(0)
	}
}

func (z *faultyZone) causeBlockedPort() (repair func()) {
	z.firewall.block("n0>n2", "n1>n2")
	return func() { z.firewall.block() }
}

func (z *faultyZone) causeBlockedDials() (repair func()) {
	z.firewall.block("n2>n0", "n2>n1")
	return func() { z.firewall.block() }
}

func (z *faultyZone) healLinks() { z.changeLinksOf(sickNode, simnet.Of(z.t).Heal) }

func (z *faultyZone) causeSmallMTU() (repair func()) {
	z.changeLinksOf(sickNode, func(a, b string) { simnet.Of(z.t).LimitPacketSize(a, b, 1280) })
	z.push(0, "app", "v1", newImage(40<<10))
	return z.healLinks
}

func (z *faultyZone) causeFullDisk() (repair func()) {
	free, total, err := z.nodes[sickNode].disk.Free()
	z.failOnError(err)
	filler := filepath.Join(z.cfgs[sickNode].Data, "..", "filler")
	z.failOnError(os.WriteFile(filler, make([]byte, free-total/5), 0o600)) // leaves room for the metadata
	return func() { z.failOnError(os.Remove(filler)) }
}

func (z *faultyZone) causeSlowDisk() (repair func()) {
	z.syncDelay.Store(int64(time.Second))
	for range 15 {
		time.Sleep(time.Second)
		z.nodes[sickNode].observeLogWrite(time.Second)
	}
	return func() { z.syncDelay.Store(0) }
}

func (z *faultyZone) pushUntilSlow() {
	stop := z.pushEverySecond(0)
	defer stop()
	z.awaitCheck(http.StatusServiceUnavailable, "much slower")
}

func (z *faultyZone) causeSlowLink() (repair func()) {
	setDelay := func(oneWay time.Duration) {
		z.changeLinksOf(sickNode, func(a, b string) { simnet.Of(z.t).Delay(a, b, oneWay) })
	}
	setDelay(150 * time.Millisecond)
	z.pushUntilSlow()
	return func() { setDelay(0) }
}

func (z *faultyZone) causePacketLoss() (repair func()) {
	z.changeLinksOf(sickNode, func(a, b string) { simnet.Of(z.t).LosePackets(a, b, 20) })
	z.pushUntilSlow()
	return z.healLinks
}

// Blocked system calls, pauses and a lack of descriptors would affect the whole test process. deploy/test/faults/outages.sh has them.
func TestFaultOfIdleNodeEndsWithItsCause(t *testing.T) {
	t.Parallel()
	const fit = `"preferred":"ok"`
	for name, row := range map[string]struct {
		cause        func(*faultyZone) (repair func())
		reason       string
		hasSmallDisk bool
	}{
		"expired certificate": {cause: (*faultyZone).causeExpiredCertificate, reason: "certificate"},
		"wrong clock":         {cause: (*faultyZone).causeWrongClock, reason: "clock"},
		"blocked port":        {cause: (*faultyZone).causeBlockedPort, reason: "no leader"},
		"blocked dials":       {cause: (*faultyZone).causeBlockedDials, reason: "links to the voters"},
		"small MTU":           {cause: (*faultyZone).causeSmallMTU, reason: "no leader"},
		"full disk":           {cause: (*faultyZone).causeFullDisk, reason: "cannot store blobs", hasSmallDisk: true},
		"slow disk":           {cause: (*faultyZone).causeSlowDisk, reason: "much slower"},
		"slow link":           {cause: (*faultyZone).causeSlowLink, reason: "much slower"},
		"packet loss":         {cause: (*faultyZone).causePacketLoss, reason: "much slower"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) { // minutes pass
				z := newFaultyZone(t, row.hasSmallDisk)
				repair := row.cause(z)
				z.awaitCheck(http.StatusServiceUnavailable, row.reason)
				for began := time.Now(); time.Since(began) < 90*time.Second; time.Sleep(time.Second) {
					if _, body := z.fetchCheck(); strings.Contains(body, fit) {
						t.Fatalf("the fault ended after %v, before its cause", time.Since(began))
					}
				}
				z.awaitCheck(http.StatusServiceUnavailable, row.reason)

				repair()
				repairedAt := time.Now()
				z.awaitCheck(http.StatusOK, fit)
				z.await("no reason for a handover", func() error {
					slow := z.nodes[0].listSlowMembers()
					broken := z.nodes[0].links.View().BrokenLinks()
					if len(slow)+len(broken) > 0 {
						return fmt.Errorf("slow members %v, broken links %v", slow, broken)
					}
					return nil
				})
				took := time.Since(repairedAt)
				t.Logf("the fault ended %v after its cause", took)
				if took > 30*time.Second {
					t.Error("that is too late")
				}
			})
		})
	}
}
