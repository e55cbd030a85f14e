package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/internal/edge"
)

// deletionLab is one node with a specimen for each column of TestDeletersAgainstReasons.
type deletionLab struct {
	*headOffice
	node      *Node
	deleter   automaticDeleter
	upstream  *registrytest.Server
	specimens []specimen
	applier   *edge.Applier // wired like the node's own, except for its clock
	siteLag   time.Duration // how far that clock is behind; setting it to zero lets more than a week pass
	listIndex uint64
}

func newDeletionLab(t *testing.T, deleter automaticDeleter) *deletionLab {
	changes := []func(*Config){steady}
	if deleter.configure != nil {
		changes = append(changes, deleter.configure)
	}
	l := &deletionLab{headOffice: newHeadOffice(t, changes...), deleter: deleter, siteLag: 8 * 24 * time.Hour}
	l.node = l.nodes[0]
	l.applyDocument(`anonymous: {pull: ["**"]}`)
	l.upstream = l.outside(0, registrytest.Plain)
	cfg := l.node.siteListConfig()
	cfg.Now = func() time.Time { return time.Now().Add(-l.siteLag) }
	l.applier = edge.NewApplier(cfg)
	for _, column := range listStayReasons() {
		l.addSpecimen(column)
	}
	if deleter.prepare != nil {
		deleter.prepare(l)
	}
	for _, s := range l.specimens {
		s.give(l, s)
	}
	l.awaitMachines(0, "2 of 2 running images are stored")
	for _, s := range l.specimens {
		if deleter.target != targetTag && !s.isOfTag {
			l.upstream.Tag(s.name, "v1", "")
			_, err := l.node.catalog.DeleteTag(t.Context(), s.repo, "v1")
			l.must(err)
		}
		if l.isGone(s) {
			t.Fatalf("%s lacks its %s from the start", s.name, deleter.target)
		}
	}
	return l
}

func (l *deletionLab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// addSpecimen caches a new specimen under the tag v1, without a pull of its manifests. Another image has the tag latest, so
// that the specimen is not the last of its repository.
func (l *deletionLab) addSpecimen(column stayReason) {
	s := specimen{stayReason: column, repo: l.upstream.Host + "/" + column.name}
	unique := len(l.specimens)
	s.platform = l.upstream.Image(s.name, "amd64", []int{1000 + unique})
	index := v1.Index{MediaType: oci.TypeIndex, Manifests: []oci.Descriptor{s.platform}}
	index.SchemaVersion = 2
	if column.reason == deletion.AttachedElsewhere {
		subject := l.upstream.Image("subject", "amd64", []int{50}, "latest")
		l.fetchTag(specimen{repo: l.upstream.Host + "/subject"}, "latest")
		index.Subject = &subject
	}
	body, err := json.Marshal(index)
	l.must(err)
	s.index = l.upstream.Manifest(s.name, oci.TypeIndex, body, "v1")
	s.signature = l.upstream.Image(s.name, "amd64", []int{100 + unique}, s.signatureTag())
	l.upstream.Image(s.name, "amd64", []int{200 + unique}, "latest")
	for _, tag := range []string{"v1", s.signatureTag(), "latest"} {
		l.fetchTag(s, tag)
	}
	_, err = l.node.mirror.FetchManifest(l.t.Context(), s.repo, oci.Reference{Digest: s.platform.Digest})
	l.must(err)
	for _, b := range l.listLayers(s) {
		l.do(0, http.StatusOK, http.MethodGet, "/v2/"+s.repo+"/blobs/"+b.Digest.String(), nil)
	}
	l.specimens = append(l.specimens, s)
}

func (l *deletionLab) fetchTag(s specimen, tag string) {
	_, err := l.node.mirror.FetchManifest(l.t.Context(), s.repo, oci.Reference{Tag: tag})
	l.must(err)
}

func (l *deletionLab) hasTag(s specimen, tag string) bool {
	details, err := l.node.catalog.TagHere(s.repo, tag)
	l.must(err)
	return details.Digest != ""
}

// listLayers returns the blobs of the specimen's platform, or none if its manifest is gone.
func (l *deletionLab) listLayers(s specimen) []oci.Descriptor {
	parsed, _, _ := metadata.NewLoader(l.node.catalog, s.repo, l.node.readManifestBlob)(l.t.Context(), s.platform.Digest)
	return parsed.Blobs
}

func (l *deletionLab) hasLayers(s specimen) bool {
	layers := l.listLayers(s)
	return len(layers) > 0 && !slices.ContainsFunc(layers, func(b oci.Descriptor) bool { return !l.node.disk.Has(b.Digest) })
}

// isGone reports whether the deleter has taken its target from s.
func (l *deletionLab) isGone(s specimen) bool {
	switch l.deleter.target {
	case targetTag: // by the history, because a pin may have fetched the tag again
		changes, _, err := l.node.catalog.HistoryAfter(0, 1000)
		l.must(err)
		return slices.ContainsFunc(changes, func(c metadata.NameChange) bool {
			return c.Repository == s.repo && c.Kind != metadata.TagSet && slices.Contains(c.Tags, "v1")
		})
	case targetImage:
		_, err := l.node.catalog.ManifestHere(s.repo, s.index.Digest)
		return err != nil
	default:
		return !l.hasLayers(s)
	}
}

// checkIgnoredAreGone returns an error while the deleter has work left.
func (l *deletionLab) checkIgnoredAreGone() error {
	for _, s := range l.specimens {
		if l.deleter.ignores[s.name] != "" && !l.isGone(s) {
			return fmt.Errorf("%s still has its %s", s.name, l.deleter.target)
		}
	}
	return nil
}

func (l *deletionLab) pinInZone(s specimen, tag string) {
	l.pin(0, admin.Pin{Zone: defaultZone, Repo: s.repo, Tag: tag})
	for _, b := range l.listLayers(s) {
		l.await("the pin's link", func() error {
			_, err := l.node.catalog.BlobHere(s.repo, b.Digest)
			return err
		})
	}
}

// replaceUnderPinnedTag moves a pinned tag from the specimen to another image.
func (l *deletionLab) replaceUnderPinnedTag(s specimen) {
	latest, err := l.node.catalog.TagHere(s.repo, "latest")
	l.must(err)
	l.upstream.Tag(s.name, "stable", latest.Digest)
	l.must(l.node.catalog.SetTags(l.t.Context(), []metadata.TagTarget{{Repo: s.repo, Tag: "stable", Digest: s.index.Digest}}))
	l.must(l.node.catalog.SetTags(l.t.Context(), []metadata.TagTarget{{Repo: s.repo, Tag: "stable", Digest: latest.Digest}}))
	l.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"depot","repo":%q,"tag":"stable"}`, s.repo))
}

// serveAtSite has a site copy the specimen, and removes the pin while that site is offline.
func (l *deletionLab) serveAtSite(s specimen) {
	l.administer(http.MethodPost, "site-pins", fmt.Sprintf(`{"site":"shop-1","repo":%q,"tag":"v1"}`, s.repo))
	shop := l.newShopForAllRepositories()
	l.awaitShop(admin.SiteComplete, "", image{digest: s.index.Digest})
	shop.nodes[0].Stop()
	l.administer(http.MethodDelete, "site-pins?"+url.Values{"site": {"shop-1"}, "repo": {s.repo}, "tag": {"v1"}}.Encode(), "")
}

// newShopForAllRepositories starts the site shop-1, which may pull mirrored repositories too.
func (h *headOffice) newShopForAllRepositories() *cluster {
	token := filepath.Join(h.dir, "token-for-all")
	h.issueToken(token, "sites", `{"name":"shop-1","allow":["**"]}`)
	return newCluster(h.t, 1, func(cfg *Config) {
		cfg.EdgeOf = h.target.Load().String()
		cfg.EdgeTokenFile = token
	})
}

func (l *deletionLab) listAllAs(tag string) (images []sitelist.Image) {
	for _, s := range l.specimens {
		images = append(images, s.listAs(tag))
	}
	return images
}

// applyList applies the next list of a scope, and checks that its dry run has foretold the removals.
func (l *deletionLab) applyList(scope string, grace *sitelist.Grace, images ...sitelist.Image) {
	l.t.Helper()
	l.listIndex++
	list := sitelist.List{Format: sitelist.Format, Centre: "centre/1", Index: l.listIndex, Images: images, Grace: grace}
	sitelist.SortImages(list.Images)
	list.Hash = list.ComputeHash()
	opts := edge.ApplyOptions{Scope: scope, Offline: true, AllowOlder: true, DryRun: true} // AllowOlder confirms a mass removal
	preview, err := l.applier.Apply(l.t.Context(), list, opts)
	l.must(err)
	opts.DryRun = false
	result, err := l.applier.Apply(l.t.Context(), list, opts)
	l.must(err)
	if len(result.Incomplete) > 0 || !slices.Equal(preview.Removed, result.Removed) {
		l.t.Fatalf("the dry run removes %v; the result is %+v", preview.Removed, result)
	}
}

// makeAllRoom asks for a little room often enough for all specimens to go, because a site refuses a hopeless request.
func (l *deletionLab) makeAllRoom() {
	for range 2 * len(l.specimens) {
		_, err := l.applier.MakeRoom(l.t.Context(), 1)
		l.must(err)
	}
}

// applyRetention runs one rule until it has deleted what it may, and all specimens have been due.
func (l *deletionLab) applyRetention(rule string) {
	ctx := l.t.Context()
	document := api.Document(l.node.catalog, l.node.auth, l.node.featureSections())
	_, _, err := document.Apply(ctx, []byte("retention: ["+rule+"]"), settings.ApplyOptions{IsUnattended: true})
	l.must(err)
	allDue := time.Now().Add(4 * unused)
	l.heal("retention to finish", []int{0}, func() error {
		for _, s := range l.specimens {
			if s.expires {
				s.give(l, s)
			}
		}
		if status, err := l.node.retention.RetentionStatus(ctx); err == nil && status.State == admin.RetentionHeld {
			_, _ = l.node.retention.ConfirmRetention(ctx, "ann", admin.RetentionConfirmation{Tags: status.Due}) // the next round tries again
		}
		if time.Now().Before(allDue) {
			return errors.New("some specimens are not due yet")
		}
		return l.checkIgnoredAreGone()
	})
}

func (l *deletionLab) pruneBySync() {
	for _, s := range l.specimens {
		l.upstream.Tag(s.name, "v1", "")
		l.upstream.Tag(s.name, s.signatureTag(), "")
	}
	pattern := l.upstream.Host + "/**"
	l.sync(0, admin.Sync{Repo: pattern, Prune: true})
	status := l.synced(0, pattern)
	for _, s := range l.specimens {
		isExplained := slices.ContainsFunc(status.Kept, func(kept admin.SyncFailure) bool {
			return kept.Repo == s.repo && kept.Tag == "v1" && strings.HasPrefix(kept.Why, string(s.reason))
		})
		if isExplained == l.isGone(s) {
			l.t.Errorf("the status is wrong about %s: %+v", s.name, status.Kept)
		}
		// The upstream still has the image of second-tag, so it has revoked the signature.
		if (s.name == "control" || s.name == "second-tag") && l.hasTag(s, s.signatureTag()) {
			l.t.Errorf("%s has kept its signature", s.name)
		}
	}
}

// fillCache releases the links that nothing requires, and pulls other images until the cache has turned over.
func (l *deletionLab) fillCache() {
	for _, s := range l.specimens {
		l.must(l.node.mirror.ReleaseUnrequired(l.t.Context(), s.repo))
	}
	l.pullOthers(l.upstream, 30, func() { time.Sleep(time.Second) }) // eviction spares what was used in the last seconds
}
