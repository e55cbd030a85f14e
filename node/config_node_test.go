package node

import (
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestConfigRefusals(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		name string
		cfg  Config
		want string // "" is accepted
	}{
		{"nothing said", Config{}, ""},
		{"a name with a space", Config{Name: "a b"}, "--name"},
		{"a name too long", Config{Name: strings.Repeat("a", 64)}, "--name"},
		{"a zone with a slash", Config{Zone: "a/b"}, "--zone"},
		{"a listen address without a port", Config{Listen: "localhost"}, "--listen"},
		{"a port that is a word", Config{PeerListen: ":http-ish"}, "--peer-listen"},
		{"a port beyond the last", Config{GossipListen: ":65536"}, "--gossip-listen"},
		{"a join target without a port", Config{Join: []string{"host"}}, "--join"},
		{"an IPv6 join target", Config{Join: []string{"[::1]:5002"}}, ""},
		{"a certificate without a key", Config{TLSCert: "c.pem"}, "--tls-cert"},
		{"trusted proxies", Config{TrustedProxies: []string{"10.0.0.0/8", " ::1", ""}}, ""},
		{"a trusted proxy by name", Config{TrustedProxies: []string{"proxy.example"}}, "--trusted-proxies"},
		{"no copies", Config{Replicas: -1}, "--replicas"},
		{"a cache beyond the disk", Config{CacheSize: "101%"}, "--cache-size"},
		{"deltas on some days", Config{Deltas: "sometimes"}, "--deltas"},
		{"no deltas, in capitals", Config{Deltas: "NEVER "}, ""},
		{"deltas on all links", Config{Deltas: "always"}, ""},
		{"a cache in words", Config{CacheSize: "much"}, "--cache-size"},
		{"a fraction without a unit", Config{CacheSize: "0.8"}, "needs a unit"},
		{"a cache beyond all disks", Config{CacheSize: "9e99GiB"}, "too large"},
		{"a cache in GiB", Config{CacheSize: "500GiB"}, ""},
		{"a capacity and a floor", Config{Capacity: "50GiB", MinFree: "20%"}, ""},
		{"a capacity without its unit", Config{Capacity: "50"}, "--capacity"},
		{"a floor in words", Config{MinFree: "some"}, "--min-free"},
		{"a rate of the disk", Config{RepairRate: "10%"}, "--repair-rate"},
		{"a rate at which sources seem silent", Config{RepairRate: "63KiB"}, "--repair-rate"},
		{"a rate of nothing", Config{ScrubRate: "0"}, "--scrub-rate"},
		{"rates in MiB", Config{RepairRate: "10MiB", ScrubRate: "512K"}, ""},
		{"no zone rate", Config{ZoneRate: "0"}, ""},
		{"a low zone rate", Config{ZoneRate: "16KiB"}, ""},
		{"a zone rate in words", Config{ZoneRate: "slow"}, "--zone-rate"},
		{"a zone rate of the disk", Config{ZoneRate: "10%"}, "--zone-rate"},
		{"a zone rate below nothing", Config{ZoneRate: "-1"}, "--zone-rate"},
		{"a zone rate at which copies seem dead", Config{ZoneRate: "15KiB"}, "--zone-rate"},
		{"out at once", Config{OutAfter: 1}, "--out-after"},
		{"unknown tag reads", Config{TagReads: "sometimes"}, "--tag-reads"},
		{"an address with a scheme", Config{Advertise: "http://host"}, "--advertise"},
	} {
		t.Run(row.name, func(t *testing.T) {
			if row.cfg.Name == "" {
				row.cfg.Name = "node"
			}
			_, err := row.cfg.withDefaults()
			switch {
			case row.want == "" && err != nil:
				t.Errorf("refused: %v", err)
			case row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want)):
				t.Errorf("error %v, want one that names %s", err, row.want)
			}
		})
	}
}

func TestParseSize(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		in   string
		want int64
	}{
		{"80%", 800}, {"0%", 0}, {"100%", 1000}, {"512", 512}, {"2K", 2 << 10}, {"3MiB", 3 << 20}, {"1GB", 1 << 30}, {"1TiB", 1 << 40},
		{"1.5TiB", 3 << 39}, {"2e+06", 2000000}, {"2.097152e+06", 2 << 20}, {"0100", 100}, {"80B", 80},
	} {
		s, err := parseSizeOrPercent(row.in)
		if got := s.bytesFor(1000); err != nil || got != row.want {
			t.Errorf("%q is %d, %v; want %d", row.in, got, err, row.want)
		}
	}
}

func TestCertDefectWarnings(t *testing.T) {
	now := time.Now()
	for name, row := range map[string]struct {
		edit func(*x509.Certificate)
		want int
	}{
		"in order":                        {func(*x509.Certificate) {}, 0},
		"only a common name":              {func(c *x509.Certificate) { c.DNSNames = nil }, 1},
		"expired, which has its own code": {func(c *x509.Certificate) { c.NotAfter = now.Add(-time.Hour) }, 0},
		"SHA-1 by another issuer":         {func(c *x509.Certificate) { c.RawIssuer = []byte("other") }, 1},
	} {
		c := &x509.Certificate{DNSNames: []string{"a.test"}, NotAfter: now.Add(time.Hour), SignatureAlgorithm: x509.SHA1WithRSA}
		row.edit(c)
		if got := certDefectWarnings(c, now); len(got) != row.want {
			t.Errorf("%s: %q", name, got)
		}
	}
}

// TestSecretAdvice: a secret that others can read, or that probably belongs to another
// mesh, is worth a warning; one that the node made itself is not.
func TestSecretAdvice(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		given := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(given, []byte(secretLine(7, 32)), 0o644); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(given, 0o644); err != nil { // whatever the umask
			t.Fatal(err)
		}
		for _, row := range []struct {
			file string
			want int
		}{{"", 0}, {given, 1}} {
			var log logRecord
			newCluster(t, 1, func(cfg *Config) {
				cfg.SecretFile, cfg.Log = row.file, slog.New(slog.NewTextHandler(&log, nil))
			})
			if got := log.with("level=WARN", "creates a new mesh with a secret that existed before"); len(got) != row.want {
				t.Errorf("secret file %q: %q", row.file, got)
			}
			if got := log.with("level=WARN", "every user of this machine can read"); len(got) != row.want && runtime.GOOS != "windows" {
				t.Errorf("secret file %q: %q", row.file, got)
			}
		}
	})
}

// TestIgnoredSettings: a node that joins warns of each setting that the mesh decides, where it
// was set to something else.
func TestIgnoredSettings(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		var log logRecord
		c := newCluster(t, 1, func(cfg *Config) { cfg.Replicas = 2 })
		c.add(func(cfg *Config) {
			cfg.Replicas, cfg.AllowSparse, cfg.Log = 5, true, slog.New(slog.NewTextHandler(&log, nil))
		})
		c.await("both warnings", func() error {
			if len(log.with("level=WARN", "--replicas 5 has no effect", "2 copies")) != 1 || len(log.with("level=WARN", "--allow-sparse has no effect")) != 1 {
				return errors.New("there are others")
			}
			return nil
		})
		if lines := ignoredFlagWarnings(Defaults(), c.nodes[0].catalog.Cluster()); len(lines) != 0 {
			t.Errorf("the default is no setting: %q", lines)
		}
		outside := Defaults()
		outside.Zone = "outside"
		if lines := ignoredFlagWarnings(outside, c.nodes[0].catalog.Cluster()); len(lines) != 1 || !strings.Contains(lines[0], "--zone outside") {
			t.Errorf("a zone with the name of what comes from upstreams: %q", lines)
		}
	})
}

// TestPinOfNothing: a pin that no image matches is taken, with a warning.
func TestPinOfNothing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.push(0, "app/web", "v1", newImage(1000))
		for _, row := range []struct {
			pin   admin.Pin
			warns bool
		}{
			{admin.Pin{Zone: "default", Repo: "app/*"}, false},
			{admin.Pin{Zone: "default", Repo: "app/*", Tag: "v*"}, false},
			{admin.Pin{Zone: "default", Repo: "app/*", Tag: "w*"}, true},
			{admin.Pin{Zone: "default", Repo: "zzz/**"}, true},
		} {
			if warnings := strings.Join(c.pin(0, row.pin), "\n"); strings.Contains(warnings, "no image matches") != row.warns {
				t.Errorf("%v: %q", row.pin, warnings)
			}
		}
	})
}

// TestChangeCopies: the number of copies changes for a mesh that runs, and the nodes make what
// is missing.
func TestChangeCopies(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) { cfg.Replicas = 1 })
		img := newImage(10 << 10)
		c.push(0, "app", "v1", img)
		if n := len(c.holders(img.layer(), c.others())); n > 2 {
			t.Fatalf("%d copies, want that of the owner, and perhaps that of the node that got the push", n)
		}
		c.operate(1, http.StatusBadRequest, http.MethodPut, "settings/copies?value=16")
		c.operate(1, http.StatusAccepted, http.MethodPut, "settings/copies?value=3")
		c.await("three copies", func() error {
			if n := len(c.holders(img.layer(), c.others())); n != 3 {
				return fmt.Errorf("%d copies", n)
			}
			if n := c.nodes[2].Status(t.Context()).Cluster.Replicas; n != 3 {
				return fmt.Errorf("the status says %d", n)
			}
			return nil
		})
	})
}

func TestZoneSpellingWarnings(t *testing.T) {
	t.Parallel()
	lines := zoneSpellingWarnings([]metadata.Member{{Zone: "berlin"}, {Zone: "paris"}, {Zone: "Berlin"}, {Zone: "paris"}})
	if len(lines) != 1 || !strings.Contains(lines[0], "Berlin and berlin") {
		t.Errorf("warnings %q", lines)
	}
}
