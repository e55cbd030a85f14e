package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
	"github.com/flotilla-registry/flotilla/metadata"
)

// TestMirrorModel applies random pins, syncs, pulls, tag moves and deletions, crashes and outages to
// a real mesh. Whenever it comes to rest, the linked blobs must be exactly those that pins and syncs require.
//
// FLOTILLA_MIRROR_SEED is the first seed, and FLOTILLA_MIRROR_SEEDS their number. Every third
// seed has three nodes.
func TestMirrorModel(t *testing.T) {
	t.Parallel()
	first, count := intFromEnv(t, "FLOTILLA_MIRROR_SEED", 1), intFromEnv(t, "FLOTILLA_MIRROR_SEEDS", 4)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m := newMirrorModel(t, seed)
				for range 10 {
					if m.rand.IntN(4) == 0 { // only at rest, so that the model knows what the sync copied
						m.toggleSync()
						m.settleAndCheck()
					}
					for range 2 + m.rand.IntN(7) {
						m.step()
					}
					m.settleAndCheck()
				}
				t.Logf("at rest, %d links were required and found", m.foundLinks)
			})
		})
	}
}

func intFromEnv(t *testing.T, name string, fallback int) int {
	text := os.Getenv(name)
	if text == "" {
		return fallback
	}
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return n
}

// mirrorModel is a mesh, its upstream, and what the mesh must hold.
type mirrorModel struct {
	*cluster
	rand     *rand.Rand
	upstream *registrytest.Server
	tags     []*upstreamTag
	pins     []admin.Pin
	syncs    map[string]string // tag pattern, by repository

	lastChange uint64 // the newest entry of the mesh's history that noteSyncedImages has read
	foundLinks int    // by all successful checks
}

// upstreamTag is a tag at the upstream, with every image that it has named.
type upstreamTag struct {
	repo, name string // in the mesh
	maker      *layeredImages
	history    []*upstreamImage
	current    *upstreamImage
	wasDeleted bool // in the mesh, at least once
}

// upstreamImage is a single image or an index.
type upstreamImage struct {
	digest    digest.Digest
	platforms []digest.Digest                   // the image itself, or those of the index
	blobs     map[digest.Digest][]digest.Digest // by platform

	// isSynced means that a synced tag has named the image in the mesh. It must stay, whatever
	// happens to the tag, the sync and the pins.
	isSynced bool
}

func newMirrorModel(t *testing.T, seed int) *mirrorModel {
	nodes := 1
	if seed%3 == 0 {
		nodes = 3
	}
	m := &mirrorModel{cluster: newCluster(t, nodes), rand: rand.New(rand.NewPCG(uint64(seed), 0)), syncs: map[string]string{}}
	m.upstream = m.outside(0, registrytest.Plain, func(u *admin.Upstream) { u.CheckAfter = time.Millisecond })
	for _, name := range []string{"app", "tool"} {
		maker := newLayeredImages(m.upstream, name)
		for _, tag := range []string{"v1", "v2", "nightly"} {
			m.tags = append(m.tags, &upstreamTag{repo: m.upstream.Host + "/" + name, name: tag, maker: maker})
			m.moveTag(m.tags[len(m.tags)-1])
		}
	}
	return m
}

func pickOne[T any](r *rand.Rand, options ...T) T { return options[r.IntN(len(options))] }

// step performs one random operation, and does not wait for its effects.
func (m *mirrorModel) step() {
	tag, node := pickOne(m.rand, m.tags...), m.rand.IntN(len(m.nodes))
	switch n := m.rand.IntN(22); {
	case n < 4:
		m.addPin(node, admin.Pin{Zone: defaultZone, Repo: pickOne(m.rand, tag.repo, tag.repo, m.upstream.Host+"/*"), Tag: pickOne(m.rand, tag.name, tag.name, tag.name, "v*", "")})
	case n < 8 && len(m.pins) > 0:
		m.removePin(node, pickOne(m.rand, m.pins...))
	case n < 13:
		m.moveTag(tag)
		if m.rand.IntN(3) > 0 {
			m.pullTag(node, tag)
		}
	case n < 16:
		m.pullTag(node, tag)
	case n < 19:
		fault := pickOne(m.rand, registrytest.Fault{}, registrytest.Fault{Down: true}, registrytest.Fault{Status: http.StatusInternalServerError, On: []string{"blobs"}},
			registrytest.Fault{Status: http.StatusInternalServerError, On: []string{"blobs"}, Times: 1})
		m.t.Logf("upstream: down %v, status %d, times %d", fault.Down, fault.Status, fault.Times)
		m.upstream.Break(fault)
	case n < 21:
		m.deleteTag(node, tag)
	default:
		m.t.Logf("crash node %d", node)
		m.nodes[node].crash()
		m.restart(node)
	}
}

func (m *mirrorModel) addPin(node int, p admin.Pin) {
	m.t.Log("pin", p)
	m.await("the pin", func() error {
		_, err := m.nodes[node].prefetch.AddPin(m.t.Context(), "model", p, admin.PinEdit{Platform: &p.Platform, Copies: &p.Copies})
		return err
	})
	if !slices.Contains(m.pins, p) {
		m.pins = append(m.pins, p)
	}
}

func (m *mirrorModel) removePin(node int, p admin.Pin) {
	m.t.Log("unpin", p)
	m.await("the removal of the pin", func() error {
		if _, err := m.nodes[node].prefetch.RemovePin(m.t.Context(), "model", p); !errors.Is(err, oci.ErrNotFound) {
			return err
		}
		return nil // an earlier attempt succeeded
	})
	m.pins = slices.DeleteFunc(m.pins, func(other admin.Pin) bool { return other == p })
}

// moveTag points a tag at the upstream to a new image, to a new index, or back to an earlier one.
func (m *mirrorModel) moveTag(tag *upstreamTag) {
	image := &upstreamImage{blobs: map[digest.Digest][]digest.Digest{}}
	var children []oci.Descriptor
	for _, architecture := range []string{runtime.GOARCH, "mips"}[:1+m.rand.IntN(2)] {
		child, blobs := tag.maker.put(architecture)
		children, image.platforms, image.blobs[child.Digest] = append(children, child), append(image.platforms, child.Digest), blobs
	}
	image.digest = children[0].Digest
	if len(children) > 1 {
		image.digest = m.upstream.Index(tag.maker.name, children).Digest
	}
	if len(tag.history) > 1 && m.rand.IntN(5) == 0 {
		image = pickOne(m.rand, tag.history...)
	} else {
		tag.history = append(tag.history, image)
	}
	m.t.Logf("move %s:%s to %.19s, %d platforms", tag.repo, tag.name, image.digest, len(image.platforms))
	tag.current = image
	m.upstream.Tag(tag.maker.name, tag.name, image.digest)
}

// pullTag requests the tag's manifest, and sometimes one platform with its layers. It may fail.
func (m *mirrorModel) pullTag(node int, tag *upstreamTag) {
	path, platform, withLayers := asNamed(m.upstream.Host, tag.maker.name), pickOne(m.rand, tag.current.platforms...), m.rand.IntN(3) > 0
	a, err := m.try(node, http.MethodHead, path("/manifests/"+tag.name), nil)
	if withLayers && a.status == http.StatusOK {
		err = m.pullManifest(node, path, platform)
	}
	m.t.Logf("pull %s:%s at node %d: status %d, layers %v, failed %v", tag.repo, tag.name, node, a.status, withLayers, err != nil)
}

// deleteTag deletes a tag in the mesh, unless it is synced: it would then return with the next run.
func (m *mirrorModel) deleteTag(node int, tag *upstreamTag) {
	if m.isSyncedTag(tag) {
		return
	}
	m.t.Logf("delete %s:%s", tag.repo, tag.name)
	tag.wasDeleted = true
	m.await("the deletion of the tag", func() error {
		if _, err := m.nodes[node].catalog.DeleteTag(m.t.Context(), tag.repo, tag.name); !errors.Is(err, oci.ErrManifestUnknown) {
			return err
		}
		return nil
	})
}

// toggleSync removes the sync of a random repository, or adds one and waits for its run.
func (m *mirrorModel) toggleSync() {
	tag := pickOne(m.rand, m.tags...)
	if _, exists := m.syncs[tag.repo]; exists {
		m.t.Log("remove the sync of", tag.repo)
		m.await("the removal of the sync", func() error {
			_, err := m.nodes[0].mirror.RemoveSync(m.t.Context(), "model", tag.repo)
			return err
		})
		delete(m.syncs, tag.repo)
		return
	}
	m.syncs[tag.repo] = pickOne(m.rand, tag.name, "v*")
	m.t.Log("sync", tag.repo, m.syncs[tag.repo])
	m.await("the sync", func() error {
		s := admin.Sync{Repo: tag.repo, Tags: []string{m.syncs[tag.repo]}}
		_, err := m.nodes[0].mirror.AddSync(m.t.Context(), "model", s, admin.SyncEdit{Tags: s.Tags})
		return err
	})
	m.await("a successful run", func() error {
		status, err := m.nodes[0].mirror.SyncStatus(m.t.Context()) // fails during an election
		if err != nil {
			return err
		}
		s := status.Syncs[slices.IndexFunc(status.Syncs, func(s admin.SyncStatus) bool { return s.Repo == tag.repo })]
		if s.State == admin.SyncCurrent {
			return nil
		}
		if s.State == admin.SyncBehind || s.State == admin.SyncDue {
			err = m.nodes[0].mirror.RunSync(m.t.Context(), tag.repo)
		}
		return errors.Join(err, fmt.Errorf("%+v", s))
	})
	for i := range m.nodes {
		m.await("the end of all runs", func() error { return m.noSyncRuns(i) })
	}
}

func (m *mirrorModel) isSyncedTag(tag *upstreamTag) bool {
	return oci.MatchTag(m.syncs[tag.repo], tag.name)
}

// isPinned reports whether a pin covers an image of the tag's repository that has the tag, or that has none.
func (m *mirrorModel) isPinned(tag *upstreamTag, hasTag bool) bool {
	return slices.ContainsFunc(m.pins, func(p admin.Pin) bool {
		return oci.MatchTag(p.Repo, tag.repo) && (p.Tag == "" || (hasTag && oci.MatchTag(p.Tag, tag.name)))
	})
}

// settleAndCheck ends the outage, and waits until the mesh is at rest with the right links.
func (m *mirrorModel) settleAndCheck() {
	m.t.Log("settle")
	m.upstream.Break(registrytest.Fault{})
	ctx := m.t.Context()
	m.await("the mesh at rest", func() error {
		for _, check := range []func(context.Context) error{m.checkTagsCurrent, m.noteSyncedImages, m.checkPinsComplete, m.checkLinks} {
			if err := check(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// checkTagsCurrent requests each tag that the mesh has at an older image, which starts its move,
// and each pinned tag that was deleted. A tag that is only cached moves once its image is pulled.
func (m *mirrorModel) checkTagsCurrent(context.Context) (failed error) {
	for _, tag := range m.tags {
		err := m.tagged(tag.repo, tag.name, tag.current.digest)
		isMissing := errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown)
		if err != nil && (!isMissing || (tag.wasDeleted && m.isPinned(tag, true))) {
			path := asNamed(m.upstream.Host, tag.maker.name)
			_, _ = m.try(0, http.MethodHead, path("/manifests/"+tag.name), nil)
			if !m.isPinned(tag, true) && !m.isSyncedTag(tag) {
				_ = m.pullManifest(0, path, tag.current.platforms[0]) // repeated until the tag has moved
			}
			failed = err
		}
	}
	return failed
}

// noteSyncedImages marks the images that synced tags name, or have named since the last call. A tag
// may have skipped some of the upstream's images, so they are read from the mesh's history.
func (m *mirrorModel) noteSyncedImages(ctx context.Context) error {
	changes, err := m.nodes[0].catalog.History(ctx, 0, 1000, func(string, []string) bool { return true })
	if err != nil {
		return err
	}
	for _, tag := range m.tags {
		for _, image := range tag.history {
			wasNamed := slices.ContainsFunc(changes.Items, func(c metadata.NameChange) bool { return c.Number > m.lastChange && c.Digest == image.digest })
			image.isSynced = image.isSynced || (m.isSyncedTag(tag) && (wasNamed || image == tag.current))
		}
	}
	if len(changes.Items) > 0 {
		m.lastChange = changes.Items[0].Number
	}
	return nil
}

func (m *mirrorModel) checkPinsComplete(ctx context.Context) error {
	m.nodes[0].prefetch.SetStatusExpiry(time.Time{})
	status, err := m.nodes[0].prefetch.PinStatus(ctx)
	for _, p := range status.Pins {
		if !p.Holds {
			return fmt.Errorf("incomplete: %+v", p)
		}
	}
	return err
}

// checkLinks compares the links of every blob that the upstream ever had with the model.
func (m *mirrorModel) checkLinks(context.Context) error {
	type link struct {
		repo string
		blob digest.Digest
	}
	required, owners := map[link]bool{}, map[link][]string{}
	for _, tag := range m.tags {
		isTagStored := m.tagged(tag.repo, tag.name, tag.current.digest) == nil
		for _, image := range tag.history {
			isPinned := m.isPinned(tag, isTagStored && image == tag.current)
			isStored := func(d digest.Digest) bool {
				_, err := m.nodes[0].catalog.ManifestHere(tag.repo, d)
				return err == nil
			}
			if isPinned && isStored(image.digest) && !slices.ContainsFunc(image.platforms, isStored) {
				return fmt.Errorf("the pinned index %s has no image", image.digest)
			}
			for platform, blobs := range image.blobs {
				for _, blob := range blobs {
					l := link{tag.repo, blob}
					required[l] = required[l] || image.isSynced || (isPinned && isStored(platform))
					owners[l] = append(owners[l], fmt.Sprintf("%s@%.19s", tag.name, image.digest))
				}
			}
		}
	}
	found := 0
	for l, images := range owners {
		_, err := m.nodes[0].catalog.BlobHere(l.repo, l.blob)
		if isLinked := err == nil; isLinked != required[l] {
			return fmt.Errorf("%s: linked is %v for a blob of %s", l.repo, isLinked, strings.Join(images, ", "))
		}
		if err == nil && len(m.holders(l.blob, m.others())) == 0 {
			return fmt.Errorf("%s: no node has the linked blob %s", l.repo, l.blob)
		}
		if err == nil {
			found++
		}
	}
	m.foundLinks += found
	return nil
}
