package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/queue"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// artifact puts a manifest of one layer into a fake registry.
func artifact(s *registrytest.Server, name, configType string, layer oci.Descriptor, tags ...string) oci.Descriptor {
	m := v1.Manifest{MediaType: oci.TypeImage, Layers: []oci.Descriptor{layer}}
	m.SchemaVersion = 2
	m.Config = s.Blob(name, configType, []byte(`{"name":"`+name+`"}`))
	body, _ := json.Marshal(m)
	return s.Manifest(name, oci.TypeImage, body, tags...)
}

// dashed is a digest as the beginning of cosign's tags.
func dashed(d digest.Digest) string { return strings.Replace(d.String(), ":", "-", 1) }

// indexed returns the images of an index that the mesh has, which no upstream is asked
// for.
func (c *cluster) indexed(i int, repo string, of []oci.Descriptor) (here []digest.Digest) {
	for _, m := range of {
		if _, err := c.nodes[i].catalog.ManifestHere(repo, m.Digest); err == nil {
			here = append(here, m.Digest)
		}
	}
	return here
}

// TestSyncTable: what is copied of what an upstream has, and what is told of the rest.
func TestSyncTable(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		type scene struct {
			*registrytest.Server
			t    *testing.T
			repo string
		}
		// run adds a sync, and waits for its end.
		run := func(s *scene, sync admin.Sync) admin.SyncStatus {
			s.t.Helper()
			sync.Repo = s.repo
			c.sync(0, sync)
			return c.synced(0, s.repo)
		}
		// offline pulls while the upstream is down.
		offline := func(s *scene, ref string, want digest.Digest) {
			s.t.Helper()
			s.Break(registrytest.Fault{Down: true})
			defer s.Break(registrytest.Fault{})
			if err := c.pullMirrored(0, asNamed(s.Host, "app"), ref, want); err != nil {
				s.t.Errorf("%s: %v", ref, err)
			}
		}
		for name, row := range map[string]func(s *scene){
			"platforms": func(s *scene) {
				amd, arm, v7 := s.Image("app", "amd64", []int{1001}), s.Image("app", "arm64", []int{1002}), s.Image("app", "arm", []int{1003})
				v7.Platform.Variant = "v7"
				about := func(of oci.Descriptor) oci.Descriptor {
					d := artifact(s.Server, "app", "application/attestation", s.Blob("app", "application/json", []byte(of.Digest)))
					d.Platform = &v1.Platform{OS: "unknown", Architecture: "unknown"}
					d.Annotations = map[string]string{"vnd.docker.reference.digest": of.Digest.String(), "vnd.docker.reference.type": "attestation-manifest"}
					return d
				}
				all := []oci.Descriptor{arm, amd, v7, about(amd), about(arm)}
				top := s.Index("app", all, "v")
				s.Index("app", []oci.Descriptor{amd}, "old") // skopeo sync gave up at one without the platform
				got := run(s, admin.Sync{Platforms: []string{"linux/arm64", "linux/arm/v6"}})
				if got.State != admin.SyncCurrent || got.OtherPlatforms != 1 || got.Moved != 1 {
					s.t.Errorf("status %+v", got)
				}
				if here := c.indexed(0, s.repo, all); !slices.Equal(here, []digest.Digest{arm.Digest, all[4].Digest}) {
					s.t.Errorf("images here: %v", here)
				}
				offline(s, "v", top.Digest)
				if err := c.pullManifest(0, asNamed(s.Host, "app"), amd.Digest); err != nil {
					s.t.Errorf("another platform when it is asked for: %v", err)
				}
			},
			"a broken tag": func(s *scene) {
				// skopeo sync ended at the first of such tags, and Harbor's replication once did.
				gone := oci.Descriptor{MediaType: v1.MediaTypeImageLayerGzip, Digest: digest.FromString("gone"), Size: 4}
				artifact(s.Server, "app", v1.MediaTypeImageConfig, gone, "1-broken")
				s.Manifest("app", "application/vnd.docker.distribution.manifest.v1+json", []byte(`{"schemaVersion":1,"fsLayers":[]}`), "2-ancient")
				good := s.Image("app", "amd64", []int{1000}, "3")
				got := run(s, admin.Sync{})
				if got.State != admin.SyncBehind || got.Failed != 2 || got.TagsDone != 3 || got.Moved != 1 || !got.Succeeded.IsZero() {
					s.t.Errorf("status %+v", got)
				}
				why := map[string]string{}
				for _, f := range got.Failures {
					why[f.Tag] = f.Why
				}
				if !strings.Contains(why["1-broken"], "blob") || !strings.Contains(why["2-ancient"], "schema 1") {
					s.t.Errorf("reasons %q", why)
				}
				offline(s, "3", good.Digest)
			},
			"signatures": func(s *scene) {
				// Pulp and others left them out where the patterns of tags did not name them.
				image := s.Image("app", "amd64", []int{1000}, "v1")
				signature := artifact(s.Server, "app", v1.MediaTypeImageConfig, s.Blob("app", "application/vnd.dev.cosign.simplesigning.v1+json", []byte("signed")), dashed(image.Digest)+".sig")
				sbom := s.Referrer("app", "application/spdx+json", image)
				s.Referrer("app", "application/signature", sbom)
				if got := run(s, admin.Sync{Tags: []string{"v*"}}); got.State != admin.SyncCurrent || got.Tags != 1 {
					s.t.Errorf("status %+v", got)
				}
				offline(s, "v1", image.Digest)
				offline(s, dashed(image.Digest)+".sig", signature.Digest)
				s.Break(registrytest.Fault{Down: true})
				for of, want := range map[digest.Digest]string{image.Digest: "application/spdx+json", sbom.Digest: "application/signature"} {
					a := c.do(0, http.StatusOK, http.MethodGet, asNamed(s.Host, "app")("/referrers/"+of.String()), nil)
					if !strings.Contains(string(a.body), want) {
						s.t.Errorf("referrers of %s: %s", of, a.body)
					}
				}
				// Signed later, though the tag did not move.
				s.Break(registrytest.Fault{})
				late := s.Referrer("app", "application/late", image)
				if got := c.again(0, s.repo); got.State != admin.SyncCurrent || got.Moved != 0 {
					s.t.Errorf("status %+v", got)
				}
				if _, err := c.nodes[0].catalog.ManifestHere(s.repo, late.Digest); err != nil {
					s.t.Errorf("a later signature: %v", err)
				}
			},
			"a chart": func(s *scene) {
				chart := artifact(s.Server, "app", "application/vnd.cncf.helm.config.v1+json", s.Blob("app", "application/vnd.cncf.helm.chart.content.v1.tar+gzip", []byte("chart")), "1.2.3")
				if got := run(s, admin.Sync{Platforms: []string{"linux/arm64"}}); got.State != admin.SyncCurrent || got.Moved != 1 {
					s.t.Errorf("status %+v", got)
				}
				offline(s, "1.2.3", chart.Digest)
			},
			"partly here": func(s *scene) {
				// Harbor reported success where tags were there and their layers were not.
				image := s.Image("app", "amd64", []int{1000, 2000}, "v")
				c.do(0, http.StatusOK, http.MethodGet, asNamed(s.Host, "app")("/manifests/v"), nil)
				if got := run(s, admin.Sync{}); got.State != admin.SyncCurrent || got.Moved != 0 || got.Bytes == 0 {
					s.t.Errorf("status %+v", got)
				}
				offline(s, "v", image.Digest)
			},
			"removed tags": func(s *scene) {
				one := s.Image("app", "amd64", []int{1000}, "1", "same", "other")
				two := s.Image("app", "amd64", []int{1001}, "2")
				run(s, admin.Sync{Tags: []string{"1", "2", "same"}})
				c.do(0, http.StatusOK, http.MethodGet, asNamed(s.Host, "app")("/manifests/other"), nil) // which the sync is not for
				s.Tag("app", "same", "")
				s.Tag("app", "other", "")
				if got := c.again(0, s.repo); got.State != admin.SyncCurrent || got.Removed != 1 || got.Pruned != 0 {
					s.t.Errorf("status %+v", got)
				}
				offline(s, "same", one.Digest)
				if got := run(s, admin.Sync{Tags: []string{"1", "2", "same"}, Prune: true}); got.Pruned != 1 {
					s.t.Errorf("status with --prune %+v", got)
				}
				tags, err := c.nodes[0].catalog.Tags(t.Context(), s.repo, metadata.Page{N: 100})
				if err != nil || !slices.Equal(tags.Items, []string{"1", "2", "other"}) {
					s.t.Errorf("tags %v, %v", tags.Items, err)
				}
				// A registry that lists nothing, or fails, has not removed all: Portus and Quay
				// once took it for that.
				s.Tag("app", "1", "")
				s.Tag("app", "2", "")
				if got := c.again(0, s.repo); got.Pruned != 0 || got.Removed != 2 {
					s.t.Errorf("status without any tag %+v", got)
				}
				offline(s, "2", two.Digest)
			},
		} {
			simnet.RunRow(t, name, func(t *testing.T) {
				host := strings.ReplaceAll(name, " ", "-") + ".example"
				s := &scene{t: t, repo: host + "/app"}
				s.Server = c.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = host })
				s.Host = host
				row(s)
			})
		}
	})
}

// TestSyncMany moves everything from another registry: hundreds of repositories, and one
// with thousands of tags. Each request has little to do, and the queue limits the lookups and downloads under way.
func TestSyncMany(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1)
		s := c.outside(0, registrytest.Harbor)
		const repositories, tags = 150, 3000
		image := s.Image("library/many", "amd64", []int{1000}, "latest")
		for i := range tags - 1 {
			s.Tag("library/many", fmt.Sprintf("v%04d", i), image.Digest)
		}
		for i := range repositories - 1 {
			s.Image(fmt.Sprintf("team/app%03d", i), "amd64", []int{i}, "v")
		}
		user, password := s.Account()
		c.addUpstream(0, admin.Upstream{Host: s.Host, URL: s.URL, Username: user, Password: password})
		repo := s.Host + "/**"
		c.sync(0, admin.Sync{Repo: repo})
		got := c.synced(0, repo)
		if got.State != admin.SyncCurrent || got.RepositoriesDone != repositories || got.Moved != tags+repositories-1 || got.TagsDone < got.Moved {
			t.Errorf("status %+v", got)
		}
		once(t, s)
		// Finding out whether a repository is private takes one HEAD without the account, and one with it.
		if n := s.Counts(); n.AtOnce > 2*queue.MaxTransfers || n.Requests["HEAD manifests"] > got.Tags+2*repositories+10 {
			t.Errorf("requests %v, %d at once", n.Requests, n.AtOnce)
		}
		s.Reset()
		if again := c.again(0, repo); again.Moved != 0 || len(s.Counts().Pulls) != 0 {
			t.Errorf("status %+v, counts %+v", again, s.Counts())
		}
	})
}
