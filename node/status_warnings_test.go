package node

import (
	"errors"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/ring"
	"github.com/flotilla-registry/flotilla/node/disk"
	"github.com/flotilla-registry/flotilla/node/internal/bucket"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// TestFullDiskIsLogged: one line when the disk begins to refuse pushes, and one
// when it takes them again.
func TestFullDiskIsLogged(t *testing.T) {
	open := func(reserve int64) *disk.Store {
		s, err := disk.Open(disk.Config{Dir: filepath.Join(t.TempDir(), "data"), Reserve: reserve})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Close() })
		return s
	}
	full, roomy := open(1<<60), open(0)
	var log logRecord
	n := &Node{bucket: bucket.New(bucket.Config{Settings: settings.EmptyStore{}, Ring: func() *ring.Ring { return ring.New(nil, 1) }})}
	round := health.NewChangeLogger(n.diskFeature().warnings[:1], slog.New(slog.NewTextHandler(&log, nil)))
	for _, n.disk = range []*disk.Store{roomy, full, full, roomy, roomy} {
		round(t.Context())
	}
	if all, begins, ends := log.with(""), log.with("level=WARN", "pushes are refused", "disk is full"), log.with("level=INFO", "pushes are accepted again"); len(all) != 2 || len(begins) != 1 || len(ends) != 1 {
		t.Errorf("the log has %q", all)
	}
}

// TestCertificateExpires: the status names a certificate that ends soon, and the
// metrics have its end; both follow a renewal.
func TestCertificateExpires(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		dir, soon := t.TempDir(), time.Now().Add(13*24*time.Hour)
		cert, key := writePairUntil(t, dir, 1, soon)
		c := newCluster(t, 1, func(cfg *Config) { cfg.TLSCert, cfg.TLSKey = cert, key })
		n := c.nodes[0]
		shows := func(end time.Time) func() error {
			return func() error {
				families, err := n.metrics.registry.Gather()
				for _, f := range families {
					if f.GetName() == "flotilla_tls_certificate_expiry_timestamp_seconds" && f.Metric[0].Gauge.GetValue() == float64(end.Unix()) {
						return err
					}
				}
				return errors.Join(err, errors.New("the metrics do not show it"))
			}
		}
		c.noted(0, "the certificate of the public port expires at "+soon.UTC().Format(time.DateTime), true)
		c.await("its end", shows(soon))
		past := time.Now().Add(-time.Hour)
		writePairUntil(t, dir, 2, past)
		c.noted(0, "the certificate of the public port expired at ", true)
		later := time.Now().Add(15 * 24 * time.Hour)
		writePairUntil(t, dir, 3, later)
		c.noted(0, "the certificate of the public port", false)
		c.await("its new end", shows(later))
	})
}

// TestAllMachinesMoved: nodes that all have new addresses find no other, say what
// to do, and that helps.
func TestAllMachinesMoved(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		for _, n := range c.nodes {
			n.Stop()
		}
		for i := range c.nodes {
			c.nodes[i] = c.start(c.cfgs[i]) // on other ports
		}
		for i := range c.nodes {
			c.noted(i, "restart this node with --join", true)
		}
		for _, i := range []int{1, 2} {
			c.nodes[i].Stop()
			c.cfgs[i].Join = []string{c.nodes[0].GossipAddr()}
			c.nodes[i] = c.start(c.cfgs[i])
		}
		for i, n := range c.nodes {
			c.await("the mesh", n.Ready)
			c.noted(i, "restart this node with --join", false)
		}
	})
}

// TestCopiedFolder: a member that gossips from two addresses is in the status.
func TestCopiedFolder(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		twin := outsider(t, c.nodes[1].id(), c.nodes[1].trust.GossipKeys())
		if _, err := twin.Join(t.Context(), []string{c.nodes[0].GossipAddr()}); err != nil {
			t.Fatal(err)
		}
		c.noted(0, "one runs on a copy of the other's data folder", true)
	})
}
