package node

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// listedRelease is pos/pay:stable, an index of one platform, with a signature tag and a referrer.
type listedRelease struct{ index, platform, signature, sbom image }

func (r listedRelease) signatureTag() string { return oci.ReferrersTag(r.index.digest) + ".sig" }

func (h *headOffice) publishListedRelease() (r listedRelease) {
	r.platform, r.signature = newImage(1000), newImage(100)
	r.sbom = attachTo(r.platform)
	r.index.manifest = fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[{"mediaType":%q,"digest":%q,"size":%d}]}`,
		oci.TypeIndex, oci.TypeImage, r.platform.digest, len(r.platform.manifest))
	r.index.digest = digest.FromBytes(r.index.manifest)
	h.publish("pos/pay", r.platform.digest.String(), r.platform)
	h.publish("pos/pay", r.sbom.digest.String(), r.sbom)
	h.publish("pos/pay", r.signatureTag(), r.signature)
	h.do(0, http.StatusCreated, http.MethodPut, "/v2/pos/pay/manifests/stable", r.index.manifest, "Authorization", ciLogin, "Content-Type", oci.TypeIndex)
	return r
}

// expectUndeletable tries to delete each part by DELETE and by rm, and then pulls all.
func (r listedRelease) expectUndeletable(site *cluster, advice string, header ...string) {
	site.t.Helper()
	expectRefusal := func(method, path string, body []byte) {
		site.t.Helper()
		text := string(site.do(0, http.StatusForbidden, method, path, body, header...).body)
		if !strings.Contains(text, "pinned for this site by its centre") || !strings.Contains(text, advice) {
			site.t.Errorf("%s %s %s: %s", method, path, body, text)
		}
	}
	for _, tag := range []string{"stable", r.signatureTag()} {
		expectRefusal(http.MethodDelete, "/v2/pos/pay/manifests/"+tag, nil)
	}
	parts := []image{r.index, r.platform, r.signature, r.sbom}
	for _, img := range parts {
		expectRefusal(http.MethodDelete, "/v2/pos/pay/manifests/"+img.digest.String(), nil)
		for d := range img.blobs {
			expectRefusal(http.MethodDelete, "/v2/pos/pay/blobs/"+d.String(), nil)
		}
	}
	for _, target := range []admin.DeletionTarget{
		{Tag: "stable"}, {Tag: "*"}, {Tag: "sha256-*"}, {All: true},
		{Digest: r.index.digest.String()}, {Digest: r.signature.digest.String()}, {Digest: r.sbom.digest.String()},
	} {
		target.Repository = "pos/pay"
		body, _ := json.Marshal(admin.DeletionRequest{Targets: []admin.DeletionTarget{target}})
		expectRefusal(http.MethodPost, "/flotilla/v1/deletions", body)
	}
	for _, img := range parts[1:] {
		site.pull(0, "pos/pay", img.digest.String(), img)
	}
}

func TestNobodyDeletesListedImagesUntilTheSiteStopsFollowing(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		previous := h.publishListedRelease()
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", previous.index)
		r := h.publishListedRelease()
		h.awaitShop(admin.SiteComplete, "", r.index)
		h.nodes[0].Stop()

		r.expectUndeletable(shop, "remove its pin at the centre")
		r.expectUndeletable(shop, "remove its pin at the centre", "Authorization", "Bearer "+shop.token(time.Now()))
		shop.do(0, http.StatusAccepted, http.MethodDelete, "/v2/pos/pay/manifests/"+previous.index.digest.String(), nil)

		shop.nodes[0].Stop()
		cfg := &shop.cfgs[0]
		cfg.EdgeOf, cfg.EdgeTokenFile, cfg.EdgeName, cfg.EdgeCA = "", "", "", ""
		shop.restart(0)
		(&headOffice{cluster: shop}).administer(http.MethodDelete, "upstreams?host=*", "")
		shop.do(0, http.StatusAccepted, http.MethodDelete, "/v2/pos/pay/manifests/stable", nil)
		if status := shop.awaitEdgeState(0, admin.EdgeDisconnected); status.Report.Complete != "" || status.Poller != "" {
			t.Errorf("the former site still reports on its list: %+v", status)
		}
	})
}

func TestOnlyAdministratorsDeleteWhatABundleBrought(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h, ship := newHeadOffice(t), &headOffice{cluster: newCluster(t, 1)}
		r := h.publishListedRelease()
		var key admin.BundleKey
		if err := json.Unmarshal(h.administer(http.MethodPost, "bundles/key", ""), &key); err != nil {
			t.Fatal(err)
		}
		ship.administer(http.MethodPut, "bundles/trust", fmt.Sprintf(`{"key":%q,"allow":["**"]}`, key.Key))
		bundle := string(h.administer(http.MethodPost, "bundles/export", `{"repos":["pos/**"]}`))
		ship.administer(http.MethodPost, "bundles/import", bundle)

		r.expectUndeletable(ship.cluster, "as an administrator")
		r.expectUndeletable(ship.cluster, "as an administrator", "Authorization", "Bearer "+h.token(time.Now().Add(-24*time.Hour)))
		own := newImage(100)
		ship.push(0, "pos/pay", "own", own)
		ship.do(0, http.StatusAccepted, http.MethodDelete, "/v2/pos/pay/manifests/"+own.digest.String(), nil)

		const request = `{"targets":[{"repository":"pos/pay","all":true}],"plan":%q}`
		var preview admin.Deletion
		if err := json.Unmarshal(ship.administer(http.MethodPost, "deletions", fmt.Sprintf(request, "")), &preview); err != nil {
			t.Fatal(err)
		}
		ship.do(0, http.StatusForbidden, http.MethodPost, "/flotilla/v1/deletions", fmt.Appendf(nil, request, preview.Plan))
		ship.administer(http.MethodPost, "deletions", fmt.Sprintf(request, preview.Plan))
		ship.do(0, http.StatusNotFound, http.MethodGet, "/v2/pos/pay/manifests/stable", nil)

		if result := ship.administer(http.MethodPost, "bundles/import?dry-run", bundle); !strings.Contains(string(result), "stable") {
			t.Errorf("the deleted tag counts as present: %s", result)
		}
		ship.administer(http.MethodPost, "bundles/import", bundle)
		r.expectUndeletable(ship.cluster, "as an administrator")
	})
}
