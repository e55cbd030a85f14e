package node

import (
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/prefetch"
)

// slowly puts the third node into a zone of its own, and has a missing copy of
// some MiB stay missing for a while.
func slowly(cfg *Config) {
	cfg.Replicas, cfg.RepairRate, cfg.Zone = 3, "64KiB", "a"
	if cfg.Name == "n2" {
		cfg.Zone = "b"
	}
}

// TestStatusShowsTransfers: who takes what from whom is seen at any node, and
// counted where it arrives.
func TestStatusShowsTransfers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, slowly)
		c.nodes[2].crash()
		img := newImage(4 << 20)
		c.push(0, "app", "v1", img)
		c.restart(2)
		c.await("the repair is seen", func() error {
			s := c.nodes[0].Status(t.Context())
			if s.Node.Zone != "a" || len(s.Transfers) != 1 || s.TransfersTotal != 1 {
				return fmt.Errorf("%+v", s)
			}
			got := s.Transfers[0]
			if got.Digest != img.layer() || got.From.Zone != "a" || got.To != (admin.NodeName{Name: "n2", Zone: "b"}) || got.Size != 4<<20 || !got.Repair {
				return fmt.Errorf("%+v", got)
			}
			for _, t := range c.nodes[0].statusForClient(t.Context(), false).Transfers {
				if t.Digest != "" || t.To != got.To {
					return fmt.Errorf("without digests: %+v", t)
				}
			}
			figures := string(c.do(2, http.StatusOK, http.MethodGet, "/metrics", nil).body)
			for _, line := range []string{`flotilla_transfers{from_zone="a"} 1`, `flotilla_transfers{from_zone="b"} 0`} {
				if !strings.Contains(figures, line+"\n") {
					return fmt.Errorf("no line %s", line)
				}
			}
			return nil
		})
	})
}

// indexOf is an index of img, and of an image that is nowhere.
func indexOf(img image, nowhere digest.Digest) string {
	return fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[
		{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"linux","architecture":"arm64","variant":"v8"}},
		{"mediaType":%q,"digest":%q,"size":7,"platform":{"os":"\u001b[2J","architecture":"amd64"}}]}`, v1.MediaTypeImageIndex,
		v1.MediaTypeImageManifest, img.digest, len(img.manifest), v1.MediaTypeImageManifest, nowhere)
}

// TestWhere: the reported location of an image matches the disks, at every node,
// by zone; and what cannot be known is said to be so.
func TestWhere(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		zones := []string{"a", "a", "b"}
		c := newCluster(t, 3, slowly)
		img, nowhere := newImage(100<<10), digest.FromString("nowhere")
		c.push(0, "app", "amd64", img)
		index := c.putManifest(0, "app", v1.MediaTypeImageIndex, indexOf(img, nowhere))
		layer := img.layer()
		for i := range c.nodes {
			c.await("the owners hold the image, as is told", func() error {
				w := c.where(i, "app", index.String())
				var kinds, states []string
				for _, p := range w.Parts {
					kinds, states = append(kinds, p.Kind), append(states, p.State)
					want := map[string][]string{}
					for j, n := range c.nodes {
						if p.State == admin.PartPlaced && n.disk.Has(p.Digest) {
							want[zones[j]] = append(want[zones[j]], n.cfg.Name)
						}
					}
					if (p.State == admin.PartPlaced && !reflect.DeepEqual(p.Holders, want)) || len(p.Lacking) > 0 {
						return fmt.Errorf("%+v, want %v", p, want)
					}
				}
				if !slices.Equal(kinds, []string{"index", "manifest", "config", "layer", "manifest"}) ||
					!slices.Equal(states, []string{admin.PartInLog, admin.PartInLog, admin.PartPlaced, admin.PartPlaced, admin.PartAbsent}) || w.More || len(w.Silent) > 0 {
					return fmt.Errorf("%+v", w)
				}
				if w.Parts[1].Platform != "linux/arm64/v8" || w.Parts[4].Platform != "" || w.Parts[3].Digest != layer || w.Parts[3].Size != 100<<10 {
					return fmt.Errorf("%+v", w.Parts)
				}
				if want := []admin.ZoneParts{{Zone: "a", Blobs: 2, Of: 2}, {Zone: "b", Blobs: 2, Of: 2}}; !slices.Equal(w.Zones, want) {
					return fmt.Errorf("zones %+v", w.Zones)
				}
				return nil
			})
		}

		// A node that is down is asked nothing, and one that is back lacks what was
		// pushed meanwhile, until it is repaired.
		c.nodes[2].crash()
		late := newImage(4 << 20)
		c.push(0, "app", "late", late)
		missing := int64(0)
		for _, b := range late.blobs {
			missing += int64(len(b))
		}
		// The figures hold before and after gossip notices the crash. Only the reason waits for that.
		c.await("the reason why zone b receives nothing", func() error {
			w := c.where(0, "app", "late")
			if want := []admin.NodeName{{Name: "n2", Zone: "b"}}; !slices.Equal(w.Silent, want) || w.Digest != late.digest {
				t.Fatalf("%+v", w)
			}
			want := admin.ZoneParts{Zone: "b", Of: 2, Missing: missing, Unsure: true}
			if w.Zones[1] == want {
				return errors.New("the node still counts as up")
			}
			want.Why = "no member of the zone is up"
			if w.Zones[1] != want {
				t.Fatalf("zones %+v, want %+v", w.Zones, want)
			}
			return nil
		})
		c.restart(2)
		c.await("the node that is back lacks the layer", func() error {
			w := c.where(1, "app", "late")
			if p := w.Parts[2]; !slices.Equal(p.Lacking, []string{"n2"}) || len(w.Silent) > 0 || w.Zones[1].Unsure {
				return fmt.Errorf("%+v", w)
			}
			return nil
		})

		// Without a quorum nothing is proved absent.
		c.nodes[1].crash()
		c.nodes[2].crash()
		c.await("nothing is proved", func() error {
			if w := c.where(0, "app", index.String()); w.Parts[4].State != admin.PartUnknown || len(w.Parts[3].Holders["a"]) == 0 {
				return fmt.Errorf("%+v", w)
			}
			return nil
		})
		c.await("the tag may be old", func() error {
			if w := c.where(0, "app", "late"); !w.Degraded || w.Digest != late.digest {
				return fmt.Errorf("%+v", w)
			}
			return nil
		})
	})
}

// TestWhereIsolated: of blobs that a manifest names and the repository does not
// have nothing is told; and a manifest that is placed like a blob is, as one.
func TestWhereIsolated(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { cfg.AllowSparse = true })
		img := newImage(1000)
		c.push(0, "secret", "v1", img)
		c.do(0, http.StatusCreated, http.MethodPut, "/v2/thief/manifests/v1", img.manifest, "Content-Type", v1.MediaTypeImageManifest)
		for _, p := range c.where(0, "thief", "v1").Parts[1:] {
			if p.State != admin.PartAbsent || len(p.Holders) > 0 {
				t.Errorf("told of another repository: %+v", p)
			}
		}
		large := strings.Replace(string(img.manifest), "{", `{"annotations":{"x":"`+strings.Repeat("y", 300<<10)+`"},`, 1)
		d := c.putManifest(0, "secret", v1.MediaTypeImageManifest, large)
		w := c.where(0, "secret", d.String())
		if p := w.Parts[0]; len(w.Parts) != 3 || p.State != admin.PartPlaced || !slices.Equal(p.Holders["default"], []string{"n0"}) {
			t.Errorf("a large manifest: %+v", w)
		}

		// The holder of the mesh's secret may ask where there are accounts.
		if _, _, err := c.nodes[0].auth.AddUser(t.Context(), "test", "root", "rootrootroot", true); err != nil {
			t.Fatal(err)
		}
		c.do(0, http.StatusUnauthorized, http.MethodGet, "/flotilla/v1/where?repo=secret&ref=v1", nil)
		c.operate(0, http.StatusOK, http.MethodGet, "where?repo=secret&ref=v1")
	})
}

// TestWhereOptional: layers that need not be there are listed where they are: those
// that an image calls non-distributable, and those that a build cache lists where
// others list manifests.
func TestWhereOptional(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		img, base, cached := newImage(1000), c.pushBlob(0, "app", 2000), c.pushBlob(0, "app", 3000)
		c.push(0, "app", "plain", img)
		absent := digest.FromString("not pushed")
		foreign := func(d digest.Digest) string {
			return fmt.Sprintf(`{"mediaType":"application/vnd.docker.image.rootfs.foreign.diff.tar.gzip","digest":%q,"size":7}`, d)
		}
		windows := strings.Replace(string(img.manifest), `"layers":[`, `"layers":[`+foreign(base)+`,`+foreign(absent)+`,`, 1)
		cache := fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[{"mediaType":%q,"digest":%q,"size":3000}]}`,
			v1.MediaTypeImageIndex, v1.MediaTypeImageLayerGzip, cached)
		for _, row := range []struct {
			mediaType, body string
			parts           int
			last            digest.Digest
			size            int64
		}{
			{v1.MediaTypeImageManifest, windows, 4, base, 2000},
			{v1.MediaTypeImageIndex, cache, 2, cached, 3000},
		} {
			w := c.where(0, "app", c.putManifest(0, "app", row.mediaType, row.body).String())
			last := w.Parts[len(w.Parts)-1]
			if len(w.Parts) != row.parts || last.Kind != "layer" || last.Digest != row.last || last.Size != row.size || last.State != admin.PartPlaced || len(last.Holders) != 1 {
				t.Errorf("%+v", w)
			}
		}
	})
}

// TestWhereIsBounded: an index of indexes without end, or of a great many
// images, ends the list and not the node.
func TestWhereIsBounded(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		child, mediaType := newImage(10).digest, v1.MediaTypeImageManifest
		for range prefetch.MaxImageManifests + 5 {
			child = c.putManifest(0, "deep", v1.MediaTypeImageIndex, fmt.Sprintf(
				`{"schemaVersion":2,"mediaType":%q,"manifests":[{"mediaType":%q,"digest":%q,"size":1}]}`, v1.MediaTypeImageIndex, mediaType, child))
			mediaType = v1.MediaTypeImageIndex
		}
		if w := c.where(0, "deep", child.String()); !w.More || len(w.Parts) != prefetch.MaxImageManifests+1 {
			t.Errorf("%d parts of an index that is too deep, more: %v", len(w.Parts), w.More)
		}
		var many []string
		for i := range prefetch.MaxImageParts + 5 {
			many = append(many, fmt.Sprintf(`{"mediaType":%q,"digest":%q,"size":1}`, v1.MediaTypeImageManifest, digest.FromString(fmt.Sprint(i))))
		}
		wide := c.putManifest(0, "wide", v1.MediaTypeImageIndex, fmt.Sprintf(
			`{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`, v1.MediaTypeImageIndex, strings.Join(many, ",")))
		if w := c.where(0, "wide", wide.String()); !w.More || len(w.Parts) != prefetch.MaxImageParts {
			t.Errorf("%d parts of an index that is too wide, more: %v", len(w.Parts), w.More)
		}
		if _, err := c.nodes[0].prefetch.Where(t.Context(), "wide", oci.Reference{Tag: "none"}); !errors.Is(err, oci.ErrManifestUnknown) {
			t.Errorf("of a tag that is not there: %v", err)
		}
	})
}

// TestHoldings: the first web page shows for the latest images what Where does.
func TestHoldings(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3, slowly)
		one, other := newImage(100<<10), newImage(100<<10)
		c.push(0, "app", "v1", one)
		c.push(0, "app", "v2", other)
		ids := []api.ImageID{{Repository: "app", Digest: one.digest}, {Repository: "app", Digest: other.digest}, {Repository: "app", Digest: digest.FromString("nowhere")}}
		c.await("the pages know what Where does", func() error {
			got := prefetch.NewLocator(c.nodes[0].prefetchConfig()).Holdings(t.Context(), ids)
			for i, tag := range []string{"v1", "v2"} {
				if want := c.where(0, "app", tag).Zones; !reflect.DeepEqual(got[ids[i]].Zones, want) || len(want) != 2 {
					return fmt.Errorf("%s: %+v, want %+v", tag, got[ids[i]].Zones, want)
				}
			}
			if len(got) != 2 {
				return fmt.Errorf("an image that is nowhere is at %+v", got[ids[2]])
			}
			return nil
		})
	})
}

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
			if p.State == admin.PartPlaced && len(p.Holders["b"]) != 1 {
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
