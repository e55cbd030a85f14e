package node

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// TestZoneTraffic: what goes from one zone to another keeps to the rate, and
// every node's status and the metrics tell how much it was.
func TestZoneTraffic(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		const size = 1 << 20
		c := newCluster(t, 3, steady, func(cfg *Config) {
			cfg.ZoneRate = "512KiB"
			cfg.Zone = map[string]string{"n0": "a", "n1": "b", "n2": "b"}[cfg.Name]
		})
		img := newImage(size)
		began := time.Now()
		c.push(0, "app", "v1", img)
		if took := time.Since(began); took < 1500*time.Millisecond {
			t.Errorf("two seconds' bytes were pushed to zone b in %v", took)
		}
		for i := range c.nodes {
			c.pull(i, "app", "v1", img)
		}
		figure := regexp.MustCompile(`(?m)^flotilla_zone_(sent_)?bytes_total\{cause="(\w+)",from="(\w+)",to="(\w+)"\} (\S+)$`)
		c.await("the metrics show it", func() error {
			sums := map[string]float64{}
			for i := range c.nodes {
				for _, m := range figure.FindAllStringSubmatch(string(c.do(i, http.StatusOK, http.MethodGet, "/metrics", nil).body), -1) {
					n, err := strconv.ParseFloat(m[5], 64)
					if err != nil {
						return err
					}
					sums[m[1]+m[3]+">"+m[4]] += n
				}
			}
			if sums["a>b"] < size || sums["sent_a>b"] < size || len(sums) > 4 {
				return fmt.Errorf("of %d bytes: %v", size, sums)
			}
			return nil
		})
		for i := range c.nodes {
			c.await("the status shows it", func() error {
				var s admin.Status
				if err := json.Unmarshal(c.do(i, http.StatusOK, http.MethodGet, "/flotilla/v1/status", nil).body, &s); err != nil {
					return err
				}
				for _, z := range s.Zones {
					if z.From == "a" && z.To == "b" && z.Pull+z.Push+z.Repair+z.Rebalance >= size {
						return nil
					}
				}
				return fmt.Errorf("node %d: %+v", i, s.Zones)
			})
		}
	})
}

// TestUpgradeBetweenZones: of a new version of an image the difference crosses, for a push and
// for a pull; each zone has the image as it was pushed, and the status says what was saved.
func TestUpgradeBetweenZones(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *Config) {
			cfg.ZoneRate = "512KiB"
			cfg.Zone = map[string]string{"n0": "a", "n1": "b", "n2": "ship"}[cfg.Name]
			if cfg.Zone == "ship" {
				cfg.Weight = 0 // it gets what its clients pull
			}
		})
		random := make([]byte, 1<<20)
		rand.Read(random)
		text := []byte(hex.EncodeToString(random))
		sizes := map[string]int64{}
		for _, tag := range []string{"v1", "v2"} {
			copy(text[len(text)/2:], "this is "+tag)
			var layer bytes.Buffer
			z := gzip.NewWriter(&layer)
			_, _ = z.Write(text) // to memory
			_ = z.Close()
			img := imageOf(layer.Bytes())
			c.push(0, "app", tag, img)
			for i := range c.nodes {
				c.pull(i, "app", tag, img)
			}
			sizes[tag] = int64(layer.Len())
		}
		for _, to := range []string{"b", "ship"} {
			c.await("the status shows what was saved", func() error {
				var s admin.Status
				if err := json.Unmarshal(c.do(0, http.StatusOK, http.MethodGet, "/flotilla/v1/status", nil).body, &s); err != nil {
					return err
				}
				saved := int64(0)
				for _, z := range s.Zones {
					if z.To == to {
						saved += z.Saved
					}
				}
				if saved < sizes["v2"]*9/10 || saved > sizes["v2"] {
					return fmt.Errorf("%d bytes of a layer of %d were saved on the way to zone %s: %+v", saved, sizes["v2"], to, s.Zones)
				}
				return nil
			})
		}
		for path, want := range map[string]string{
			"/":        `iB saved`,
			"/metrics": `flotilla_zone_saved_bytes_total\{.*to="ship"\} [1-9]`,
		} {
			c.await(path+" shows it too", func() error {
				if a := c.do(2, http.StatusOK, http.MethodGet, path, nil, "Accept", "text/html"); !regexp.MustCompile(want).Match(a.body) {
					return fmt.Errorf("no %s in %s", want, a.body)
				}
				return nil
			})
		}
	})
}
