package node

import (
	"errors"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
)

// failingReader fails one read of the settings, after so many others.
type failingReader struct {
	settings.Reader
	readsLeft int
}

var errSettingsRead = errors.New("the settings cannot be read")

func (r *failingReader) List(prefix string) ([]settings.Record, error) {
	r.readsLeft--
	if r.readsLeft == -1 {
		return nil, errSettingsRead
	}
	return r.Reader.List(prefix)
}

const protectingDocument = `
immutable: [{repositories: [release], tags: ["v*"]}]
upstreams: [{host: up.invalid, url: "http://127.0.0.1:1"}]
syncs: [{repo: up.invalid/app, tags: ["v*"]}]
pins: [{zone: default, repo: pinned, tag: v1}, {zone: default, repo: whole}]
sitePins: [{site: "shop-*", repo: till, tag: stable}]
settings: {keepReleases: 2}
`

func TestProtectionHasEachSettingOrFails(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		n := c.nodes[0]
		c.applyDocument(protectingDocument)

		p, err := n.loadProtection(api.Settings(n.catalog))
		failOnError(t, err)
		if !p.IsImmutable("release", "v1") || !p.IsMirrored("up.invalid/app") || len(p.Pins) != 3 || len(p.SitePins) != 1 {
			t.Errorf("the protection lacks a setting: %+v", p)
		}
		if !p.IsSynced("up.invalid/app", "v1") || p.IsSynced("up.invalid/app", "latest") || p.IsSynced("app", "v1") {
			t.Error("the synced tags are not exactly those that the sync selects")
		}
		for _, name := range []string{"release", "up.invalid/app", "pin ", "site pin "} {
			if !slices.ContainsFunc(p.Basis, func(line string) bool { return strings.Contains(line, name) }) {
				t.Errorf("the basis %q lacks %q", p.Basis, name)
			}
		}
		if !slices.Contains(p.Basis, "earlier release 2") || slices.Contains(p.Basis, "earlier release 3") {
			t.Errorf("the basis is %q, want two earlier releases", p.Basis)
		}

		plan := settings.NewPlan(api.Settings(n.catalog))
		plan.Stage(settings.Change{Key: "upstream/up.invalid"})
		if p, err := n.loadProtection(plan); err != nil || p.IsSynced("up.invalid/app", "v1") {
			t.Errorf("a sync without its upstream protects a tag, or the protection fails with %v", err)
		}

		for reads := 0; ; reads++ {
			reader := &failingReader{Reader: api.Settings(n.catalog), readsLeft: reads}
			_, err := n.loadProtection(reader)
			if reader.readsLeft >= 0 {
				break
			}
			if !errors.Is(err, errSettingsRead) {
				t.Errorf("read %d has failed, and the protection is loaded with %v", reads+1, err)
			}
		}
	})
}

func TestEvictionSparesPinnedTagsButNotPinnedRepositories(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		c.applyDocument(protectingDocument)
		var layers []digest.Digest
		for _, repo := range []string{"pinned", "whole", "other"} {
			img := newImage(10)
			c.push(0, repo, "v1", img)
			layers = append(layers, img.layer())
		}

		isNeeded, err := c.nodes[0].findNeededBlobs(layers)
		if want := []bool{true, false, false}; err != nil || !slices.Equal(isNeeded, want) {
			t.Errorf("the needed layers are %v, %v; want %v", isNeeded, err, want)
		}
	})
}

func TestPersonMayDeleteSyncedAndPinnedTagsButNoImmutableOne(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		c.push(0, "release", "v1", newImage(10))
		c.push(0, "pinned", "v1", newImage(10))
		c.applyDocument(protectingDocument)
		upstream := c.outside(0, registrytest.Plain)
		upstream.Image("app", "amd64", []int{10}, "v1")
		synced := upstream.Host + "/app"
		c.sync(0, admin.Sync{Repo: synced})
		c.synced(0, synced)
		preview := func(repo string) (admin.Deletion, error) {
			targets := []admin.DeletionTarget{{Repository: repo, Tag: "v1"}}
			return c.nodes[0].newDeleter().Delete(t.Context(), admin.DeletionRequest{Targets: targets})
		}

		_, err := preview("release")
		checkErrorText(t, "an immutable tag", err, "immutable")
		deletion, err := preview(synced)
		if err != nil {
			t.Errorf("a synced tag: %+v, %v; want a preview", deletion, err)
		}
		deletion, err = preview("pinned")
		if err != nil || len(deletion.InUse) == 0 {
			t.Errorf("a pinned tag: %+v, %v; want a preview that names the pin", deletion, err)
		}
	})
}

func TestEveryBlobIsReferencedAfterALoss(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		n := c.nodes[0]
		img := newImage(10)
		c.push(0, "app", "v1", img)
		check := func(what string, want ...bool) {
			t.Helper()
			got, err := catalogAdapter{n.catalog, n.members}.Referenced([]digest.Digest{img.layer(), digest.FromString("loose")})
			if err != nil || !slices.Equal(got, want) {
				t.Errorf("%s: the references are %v, %v; want %v", what, got, err, want)
			}
		}

		check("without a loss", true, false)
		failOnError(t, n.catalog.RecordLoss(metadata.Loss{Cause: "lost tags", EndsWithList: true}))
		check("after a loss", true, true)

		// This node follows no centre, so no list will bring the tags back.
		failOnError(t, finishReseed(t.Context(), n.catalog, n.site))
		if n.catalog.IsReseeded() {
			t.Error("a node without a centre waits for a site list")
		}
	})
}

func TestSiteWithoutItsListKeepsItsBlobs(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		n := newSmallCluster(t, 1, func(cfg *Config) { cfg.EdgeOf = "http://127.0.0.1:1" }).nodes[0]
		failOnError(t, n.catalog.RecordLoss(metadata.Loss{Cause: "lost tags", EndsWithList: true}))

		failOnError(t, finishReseed(t.Context(), n.catalog, n.site))
		if !n.catalog.IsReseeded() {
			t.Error("a site that has not reached its centre collects blobs again")
		}
	})
}

func TestSiteCollectsBlobsAgainOnceItHasItsImagesOrNoRoom(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h := newSmallHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"stable"}`)
		n := h.newShop(1, func(cfg *Config) { cfg.Capacity = "1MiB" }).nodes[0]
		release := func(size int, state string, reason sitelist.Reason) {
			t.Helper()
			img := newImage(size)
			h.publish("pos/till", "stable", img)
			h.awaitShop(state, reason, img)
			failOnError(t, n.catalog.RecordLoss(metadata.Loss{Cause: state, EndsWithList: true}))

			failOnError(t, finishReseed(t.Context(), n.catalog, n.site))
			if n.catalog.IsReseeded() {
				t.Errorf("a site that is %s still collects no blobs", state)
			}
		}

		release(10, admin.SiteComplete, "")
		h.administer(http.MethodPost, "site-pause?site=shop-*", "")
		release(10, admin.SiteStaged, sitelist.ReasonStaged)
		release(1<<20, admin.SiteFailing, sitelist.ReasonDiskFull)
	})
}

func TestOnlyAnAdministratorDeletesAListedTagAndOnlyWithoutACentre(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		h := newSmallHeadOffice(t)
		h.administer(http.MethodPost, "site-pins", `{"site":"*","repo":"pos/**","tag":"stable"}`)
		img := newImage(10)
		h.publish("pos/till", "stable", img)
		shop := h.newShop(1)
		h.awaitShop(admin.SiteComplete, "", img)
		ship := h.addShip()
		h.carryBundleTo(ship)

		for _, row := range []struct {
			name               string
			node               *Node
			isAdmin, mayDelete bool
		}{
			{"an administrator at a site with a centre", shop.nodes[0], true, false},
			{"an administrator at a site with bundles", ship.nodes[0], true, true},
			{"a user at a site with bundles", ship.nodes[0], false, false},
		} {
			err := row.node.newDeleter().CheckUnlisted(t.Context(), "pos/till", oci.Reference{Tag: "stable"}, row.isAdmin)
			if (err == nil) != row.mayDelete {
				t.Errorf("%s deletes a listed tag with %v; want it allowed: %t", row.name, err, row.mayDelete)
			}
		}
	})
}

func TestSeedOmitsSettingsOfUseAndOfMissingImages(t *testing.T) {
	t.Parallel()
	if (Config{}).seedSettingFilter() != nil {
		t.Error("a node that is no site writes a seed")
	}

	isInSeed := Config{EdgeOf: "https://centre.invalid"}.seedSettingFilter()
	for _, row := range []struct {
		key                       string
		withImages, withoutImages bool
	}{
		{"account/ann", true, true},
		{"block/running/", true, true},
		{"account-use/ann", false, false},
		{"running/machine", false, false},
		{"edge-ledger/app", true, false},
		{"followed/app", true, false},
	} {
		with, without := isInSeed(row.key, true), isInSeed(row.key, false)
		if with != row.withImages || without != row.withoutImages {
			t.Errorf("%s is in a seed with images: %t, and without: %t; want %t, %t", row.key, with, without, row.withImages, row.withoutImages)
		}
	}
}

func TestOnlyAMemberHasKnownPeers(t *testing.T) {
	t.Parallel()
	const own = "01234567-89ab-4def-8123-456789abcdef"
	member := datadir.State{ID: own, Cluster: "mesh"}
	for _, row := range []struct {
		name  string
		state datadir.State
		peers string
		want  bool
	}{
		{"a member with a peer", member, `[{"id":"` + own + `"},{"id":"other"}]`, true},
		{"a member that knows only itself", member, `[{"id":"` + own + `"}]`, false},
		{"a node that has not joined", datadir.State{ID: own}, `[{"id":"other"}]`, false},
	} {
		dir := openDataDirWith(t, row.state)
		failOnError(t, os.WriteFile(dir.Path(datadir.KnownPeersFile), []byte(row.peers), 0o600))
		if got := hasKnownPeers(dir); got != row.want {
			t.Errorf("%s has known peers: %t, want %t", row.name, got, row.want)
		}
	}
}

func TestExpiryOfAnAccountIsSavedForTheNextStart(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		c := newSmallCluster(t, 1)
		n := c.nodes[0]
		n.saveAccountExpiryMark(t.Context())
		if _, err := os.Stat(n.dataDir.Path(datadir.ExpiryMarkFile)); err == nil {
			t.Error("a mark is saved although no account has expired")
		}

		c.addAnnAndCI()
		expiry := time.Now().Add(2 * time.Second)
		c.operate(0, http.StatusCreated, http.MethodPost, "accounts", []byte(`{"name":"old","kind":"robot","expires":"`+expiry.Format(time.RFC3339)+`"}`)...)
		c.await("the saved mark", func() error {
			if mark := n.loadAccountExpiryMark(); mark.Revision == 0 || mark.At.Before(expiry.Truncate(time.Second)) {
				return errors.New("it does not cover the account")
			}
			return nil
		})
	})
}
