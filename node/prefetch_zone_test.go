package node

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

// TestFetchAtAZone: a zone that owns nothing fetches an image when asked, each blob to one
// of its nodes, and says how far it is.
func TestFetchAtAZone(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.Zone, cfg.Replicas = "a", 1 })
		for range 2 {
			c.add(func(cfg *Config) { cfg.Zone, cfg.Weight = "b", 0 })
		}
		c.await("all to know all", func() error {
			for _, n := range c.nodes {
				if len(n.members.Ring().Nodes()) != 3 || len(n.members.Alive()) != 3 {
					return fmt.Errorf("%d alive", len(n.members.Alive()))
				}
			}
			return nil
		})
		img := newImage(1 << 20)
		c.push(0, "app", "v1", img)
		if at := c.where(0, "app", "v1").Zones[1]; at.Blobs != 0 || at.Of != 2 {
			t.Fatalf("before it is asked, the zone has %+v", at)
		}
		const path = "/flotilla/v1/where?repo=app&ref=v1&zone="
		if a := c.do(0, http.StatusNotFound, http.MethodPost, path+"c", nil); !strings.Contains(string(a.body), "there are: a, b") {
			t.Errorf("%s", a.body)
		}
		c.do(0, http.StatusAccepted, http.MethodPost, path+"b", nil)
		c.await("the zone to have it", func() error {
			if at := c.where(0, "app", "v1&zone=b").Zones[1]; at.Blobs < at.Of {
				return fmt.Errorf("%+v", at)
			}
			return nil
		})
		for _, p := range c.where(0, "app", "v1").Parts {
			if p.State == PartPlaced && len(p.Holders["b"]) != 1 {
				t.Errorf("%s is at %v", p.Digest, p.Holders)
			}
		}
		c.push(0, "app", "v2", newImage(1<<20))
		c.nodes[1].Stop()
		c.nodes[2].Stop()
		c.await("the reason why the zone has it not", func() error {
			if at := c.where(0, "app", "v2&zone=b").Zones[1]; at.Why != "no member of the zone is up" {
				return fmt.Errorf("%+v", at)
			}
			return nil
		})
	})
}

// TestFetchOnePlatform: of a mirrored index a zone fetches the platform that is named, whatever
// its own nodes run on, and the others are reported as absent.
func TestFetchOnePlatform(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		office, shop := newCluster(t, 1), newCluster(t, 1, func(cfg *Config) { cfg.Zone = "shop" })
		var children []string
		for _, arch := range []string{"s390x", "riscv64"} {
			img := newImage(1 << 10)
			office.push(0, "app", arch, img)
			children = append(children, fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":%q}}`,
				oci.TypeImage, img.digest, len(img.manifest), arch))
		}
		index := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, oci.TypeIndex, strings.Join(children, ","))
		office.do(0, http.StatusCreated, http.MethodPut, "/v2/app/manifests/v1", index, "Content-Type", oci.TypeIndex)
		shop.mirrorMesh(office)

		const path = "/flotilla/v1/where?repo=app&ref=v1&zone=shop&platform="
		shop.do(0, http.StatusNotFound, http.MethodPost, path+"linux/mips", nil)
		shop.do(0, http.StatusAccepted, http.MethodPost, path+"linux/riscv64", nil)
		shop.await("the zone to have it", func() error {
			if found := shop.where(0, "app", "v1&platform=linux/riscv64"); found.Zones[0].Blobs != 2 || len(found.Absent()) > 0 {
				return fmt.Errorf("%+v", found)
			}
			return nil
		})
		if absent := shop.where(0, "app", "v1").Absent(); len(absent) != 1 || absent[0] != "linux/s390x" {
			t.Errorf("absent: %v", absent)
		}
	})
}
