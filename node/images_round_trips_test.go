package node

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// distantMesh has three zones, which are far apart while a job is timed. Its operator talks to a follower.
type distantMesh struct {
	*zonedMesh
	operator *client.Client
}

func newDistantMesh(t *testing.T) distantMesh {
	m := newZonedMesh(t, "abc")
	m.awaitVoters(3)
	return distantMesh{m, m.operatorAt(1)}
}

// expectRoundTrips fails the test if job takes longer than limit round trips between zones.
func (m distantMesh) expectRoundTrips(what string, limit int, job func() error) {
	m.t.Helper()
	const roundTrip = 200 * time.Millisecond
	setDelay := func(oneWay time.Duration) {
		for i := range m.nodes {
			m.changeLinksOf(i, func(a, b string) { simnet.Of(m.t).Delay(a, b, oneWay) })
		}
	}
	setDelay(roundTrip / 2)
	defer setDelay(0)

	began := time.Now()
	if err := job(); err != nil {
		m.t.Fatalf("%s: %v", what, err)
	}
	got := int(time.Since(began) / roundTrip)
	m.t.Logf("%s: %d round trips", what, got)
	if got > limit {
		m.t.Errorf("%s took %d round trips; want at most %d", what, got, limit)
	}
}

func (m distantMesh) remove(targets ...admin.DeletionTarget) error {
	preview, err := m.operator.Delete(m.t.Context(), admin.DeletionRequest{Targets: targets})
	if err == nil {
		_, err = m.operator.Delete(m.t.Context(), admin.DeletionRequest{Targets: targets, Plan: preview.Plan})
	}
	return err
}

// requireAndPushSignature makes the tags v* of repo require a signature, and signs img.
func (m distantMesh) requireAndPushSignature(repo string, img image) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	failOnError(m.t, err)
	payload := fmt.Appendf(nil,
		`{"critical":{"image":{"docker-manifest-digest":%q},"type":"cosign container image signature"}}`, img.digest)
	sum := sha256.Sum256(payload)
	signed, err := ecdsa.SignASN1(rand.Reader, key, sum[:])
	failOnError(m.t, err)

	signature := imageOf(payload)
	layerType := fmt.Sprintf(
		`"application/vnd.dev.cosign.simplesigning.v1+json","annotations":{"dev.cosignproject.cosign/signature":%q}`,
		base64.StdEncoding.EncodeToString(signed))
	signature.manifest = []byte(strings.Replace(string(signature.manifest), `"`+v1.MediaTypeImageLayerGzip+`"`, layerType, 1))
	m.push(0, repo, "sha256-"+img.digest.Encoded()+".sig", signature)

	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	failOnError(m.t, err)
	m.applyDocument(fmt.Sprintf("signers: [{name: ci, keys: %q}]\nrequire: [{repositories: [%s], tags: ['v*'], signedBy: ci}]",
		pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: public}), repo))
}

func TestChangesOfManyTagsShareRoundTrips(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const tags, repos = 40, 12
		m := newDistantMesh(t)
		img := newImage(100)
		m.push(0, "app", "latest", img)
		m.requireAndPushSignature("app", img)

		var batch admin.TagBatch
		for i := range tags {
			batch.Tags = append(batch.Tags, admin.BatchTag{Repository: "app", Image: "latest", Tag: fmt.Sprint("v", i)})
		}
		m.expectRoundTrips("a batch of tags", 15, func() error {
			_, err := m.operator.SetTags(t.Context(), batch)
			return err
		})

		failOnError(t, m.remove(admin.DeletionTarget{Repository: "app", Tag: "v*"}))
		m.expectRoundTrips("the undeletion of signed tags", 15, func() error {
			_, err := m.operator.Undelete(t.Context(), admin.UndeleteQuery{Repository: "app"})
			return err
		})
		failOnError(t, m.tagged("app", "v0", img.digest))

		var targets []admin.DeletionTarget
		for i := range repos {
			repo := fmt.Sprint("old/", i)
			m.push(0, repo, "latest", img)
			targets = append(targets, admin.DeletionTarget{Repository: repo, All: true})
		}
		m.expectRoundTrips("the deletion of repositories", 20, func() error { return m.remove(targets...) })
	})
}

func TestPromotionAndReleaseOfAMirroredIndexShareRoundTrips(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const platforms = 12
		m := newDistantMesh(t)
		upstream := m.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = "up.example" })
		var images []oci.Descriptor
		for i := range platforms {
			images = append(images, upstream.Image("app", fmt.Sprint("arch", i), []int{100 + i}))
			upstream.Referrer("app", "application/spdx+json", images[i])
		}
		upstream.Index("app", images, "v1")

		promote := func(from, to string) error {
			promotion := admin.Promotion{From: from, Image: "v1", Repository: to, Tag: "v1"}
			got, err := m.operator.Promote(t.Context(), promotion)
			if err == nil && (got.Platforms != platforms || got.Attachments != platforms) {
				err = fmt.Errorf("it copied %+v; want %d platforms, each with its attachment", got, platforms)
			}
			return err
		}
		m.expectRoundTrips("a promotion from the mirror", 100, func() error { return promote("up.example/app", "staging") })
		m.expectRoundTrips("a promotion within the mesh", 15, func() error { return promote("staging", "prod") })

		pin := admin.Pin{Zone: "b", Repo: "up.example/app", Tag: "v1"}
		m.pin(1, pin)
		m.await("the links of the pin", m.linksAre(true, pin.Repo, images...))
		time.Sleep(10 * time.Second) // the releases that the pin's own manifests have caused end
		m.expectRoundTrips("the release of a pin", 25, func() error {
			m.unpin(1, pin)
			m.await("the release", m.linksAre(false, pin.Repo, images...))
			return nil
		})
	})
}

func TestPruneAndTakeOverShareRoundTrips(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const tags, repos = 30, 30
		m := newDistantMesh(t)
		upstream := m.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.Host = "old.example" })
		img := upstream.Image("app", "amd64", []int{100}, "latest")
		for i := range tags {
			upstream.Tag("app", fmt.Sprint("pr-", i), img.Digest)
		}
		m.sync(0, admin.Sync{Repo: "old.example/app", Prune: true})
		m.synced(0, "old.example/app")

		for i := range tags {
			upstream.Tag("app", fmt.Sprint("pr-", i), "")
		}
		m.expectRoundTrips("a run that prunes", 50, func() error {
			if got := m.again(0, "old.example/app"); got.Pruned != tags {
				return fmt.Errorf("it pruned %d tags; want %d", got.Pruned, tags)
			}
			return nil
		})
		failOnError(t, m.tagged("old.example/app", "latest", img.Digest))

		for i := range repos {
			upstream.Image(fmt.Sprint("team/", i), "amd64", []int{100}, "v1")
		}
		m.sync(0, admin.Sync{Repo: "old.example/**"})
		m.synced(0, "old.example/**")
		m.expectRoundTrips("a take-over", 40, func() error {
			_, err := m.operator.TakeOver(t.Context(), "old.example", true)
			m.awaitAdopted("old.example/app")
			return err
		})
	})
}
