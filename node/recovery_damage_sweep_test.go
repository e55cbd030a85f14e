package node

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// damageLab starts the last voter of a mesh again and again, from damaged copies of one data directory.
type damageLab struct {
	*cluster
	centre *headOffice // nil unless the mesh is a site
	victim int
	tags   map[string]image // of the repository pos/app
	whole  diskImage

	nonVoter diskImage // of the other node of two, from the same time as whole
}

const labRepo = "pos/app"

// newDamageLab prepares a mesh of the given size, or a site for 0. Its tags are spread over several tables and the
// database's log, and stable has moved in each round. With hasSnapshot, the Raft log lacks the first round.
func newDamageLab(t *testing.T, size int, hasSnapshot bool) *damageLab {
	l := &damageLab{tags: map[string]image{}}
	if size == 0 {
		l.centre = newHeadOffice(t)
		l.centre.administer(http.MethodPost, "site-pins", `{"site":"shop-*","repo":"pos/**","tag":"*"}`)
		l.cluster = l.centre.newShop(1)
	} else {
		l.cluster = newCluster(t, 1)
	}
	l.pushRound(0)
	if hasSnapshot {
		l.nodes[0].Stop()
		l.mustRecover(0, "n0")
		l.restart(0)
	}
	for len(l.nodes) < size {
		l.add()
	}
	l.victim = len(l.nodes) - 1
	if l.isVoterOfTwo() {
		l.victim = 0
		l.cfgs[1].PeerListen = l.nodes[1].peerAddr
		l.cfgs[1].GossipListen = l.nodes[1].GossipAddr()
	}
	cfg := &l.cfgs[l.victim]
	cfg.PeerListen = l.nodes[l.victim].peerAddr
	cfg.GossipListen = l.nodes[l.victim].GossipAddr()
	for round := 1; round <= 3; round++ {
		l.nodes[l.victim].Stop()
		l.restart(l.victim)
		l.awaitVoters(len(l.nodes) - 1 + len(l.nodes)%2)
		l.pushRound(round)
	}
	<-time.After(7 * time.Second) // the state and the seed are synced
	l.await("a copy of the data directory", func() (err error) {
		l.whole, err = readDiskImage(cfg.Data)
		if err == nil && l.isVoterOfTwo() {
			l.nonVoter, err = readDiskImage(l.cfgs[1].Data)
		}
		return err
	})
	return l
}

func (l *damageLab) pushRound(round int) {
	img := newImage(5000)
	for _, tag := range []string{fmt.Sprint("v", round), "stable"} {
		l.tags[tag] = img
		if l.centre != nil {
			l.centre.publish(labRepo, tag, img)
		} else {
			l.push(l.victim, labRepo, tag, img)
		}
	}
	if l.centre != nil {
		l.centre.awaitShop(admin.SiteComplete, "", img)
	}
}

// cutCentre makes a site's centre fail every request until restore is called.
func (l *damageLab) cutCentre() (restore func()) {
	if l.centre == nil {
		return func() {}
	}
	target := l.centre.target.Swap(&url.URL{})
	return func() { l.centre.target.Store(target) }
}

// startFrom replaces the victim's data directory, and starts it once.
func (l *damageLab) startFrom(files diskImage) error {
	l.nodes[l.victim].Stop()
	if l.isVoterOfTwo() {
		l.revertNonVoter()
	}
	if err := files.write(l.cfgs[l.victim].Data); err != nil {
		l.t.Fatal(err)
	}
	n, err := Start(l.t.Context(), l.cfgs[l.victim])
	if err == nil {
		l.nodes[l.victim] = n
	}
	return err
}

// await also restarts the victim when Run would.
func (l *damageLab) await(what string, check func() error) {
	l.t.Helper()
	l.cluster.await(what, func() error {
		if err := l.reopenIfDue(l.victim); err != nil {
			l.t.Fatalf("%s: the node has ended: %v", what, err)
		}
		return check()
	})
}

// awaitTags asks for every tag from the first moment on. The victim may be unavailable, but never wrong.
func (l *damageLab) awaitTags(what string) {
	l.await(what+": all tags", func() (unavailable error) {
		for tag, img := range l.tags {
			a, err := l.try(l.victim, http.MethodGet, "/v2/"+labRepo+"/manifests/"+tag, nil)
			switch {
			case err != nil || a.status == http.StatusServiceUnavailable:
				unavailable = fmt.Errorf("%s: %s %v", tag, a.body, err)
			case !bytes.Equal(a.body, img.manifest):
				l.t.Fatalf("%s: a wrong answer for %s: %d %s", what, tag, a.status, a.body)
			}
		}
		return cmp.Or(unavailable, l.nodes[l.victim].Ready())
	})
}

// awaitImages waits until all images can be pulled, except those with the blob lost.
func (l *damageLab) awaitImages(what string, lost digest.Digest) {
	for tag, img := range l.tags {
		if img.blobs[lost] == nil {
			l.await(what+": "+tag, func() error { return l.tryPull(l.victim, labRepo, tag, img) })
		}
	}
}

// awaitHealed waits until the victim takes writes, follows its centre, and has the state of the other members.
func (l *damageLab) awaitHealed(what string) {
	n := l.nodes[l.victim]
	l.await(what+": a write", func() error {
		_, err := n.catalog.Change(l.t.Context(), "test", metadata.Change{Key: "test", Value: []byte(what)})
		return err
	})
	if l.centre != nil {
		l.awaitEdgeState(0, admin.EdgeComplete)
	}
	l.await(what+": equal states", func() error {
		_, own, err := n.StateHash(l.t.Context())
		_, other, otherErr := l.nodes[(l.victim+1)%len(l.nodes)].StateHash(l.t.Context())
		if own != other || n.catalog.Renewing() != "" {
			return fmt.Errorf("%s and %s; resync %q", own, other, n.catalog.Renewing())
		}
		return cmp.Or(err, otherErr)
	})
	select {
	case err := <-n.fatal:
		l.t.Fatalf("%s: the node has ended: %v", what, err)
	default:
	}
}

// findWarning returns the text of the victim's first warning with that code, or "".
func (l *damageLab) findWarning(code health.Code) string {
	for _, w := range l.nodes[l.victim].Status(l.t.Context()).Warnings {
		if w.Code == string(code) {
			return w.Message
		}
	}
	return ""
}

// expectRepair starts the victim from files, requires that it heals without an operator, and returns what its status
// says of that. A site must serve before it reaches its centre.
func (l *damageLab) expectRepair(what string, files diskImage) (outcome string) {
	id := l.nodes[l.victim].id()
	restore := l.cutCentre()
	if err := l.startFrom(files); err != nil || l.nodes[l.victim].id() != id {
		l.t.Fatalf("%s: the node does not start as itself: %v", what, err)
	}
	l.awaitTags(what)
	l.awaitImages(what, "")
	restore()
	l.awaitHealed(what)
	if l.isVoterOfTwo() && strings.Contains(l.findWarning(health.RecoveryLoss), "recovered it from n1") {
		return "recovered the metadata from the non-voter"
	}
	if loss := l.findWarning(health.RecoveryLoss); loss != "" && !strings.Contains(loss, oldLossCause) && !strings.Contains(loss, "raft/reseeded") {
		l.t.Errorf("%s: %s", what, loss)
	}
	_, done, _ := strings.Cut(l.findWarning(health.MetadataRepaired), "this node ")
	done, _, _ = strings.Cut(done, ",")
	return cmp.Or(done, "needed no repair")
}

// expectBlobRepair is expectRepair for a damaged blob, of which a lone node has no other copy.
func (l *damageLab) expectBlobRepair(what string, files diskImage, d digest.Digest) (outcome string) {
	if err := l.startFrom(files); err != nil {
		l.t.Fatalf("%s: %v", what, err)
	}
	l.awaitTags(what)
	l.nodes[l.victim].BeginScrub()
	if l.centre != nil || len(l.nodes) > 1 {
		l.awaitImages(what, "")
		return "fetched the blob again"
	}
	l.awaitImages(what, d)
	l.await(what+": a warning", func() error {
		if l.findWarning(health.BlobsLost)+l.findWarning(health.BlobsUnavailable) == "" {
			return errors.New("there is none")
		}
		return nil
	})
	return "reported the loss of the only copy of a blob"
}

// sweep runs cases in a random order of all pairs of a kind of file and a kind of damage, and counts their outcomes.
func (l *damageLab) sweep(random *rand.Rand, cases int) map[string]int {
	type pair struct {
		files  []string
		damage damageKind
	}
	var pairs []pair
	kinds := l.whole.groupByKind()
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		pairs = append(pairs, pair{kinds[kind], deletedFile})
		filled := slices.DeleteFunc(slices.Clone(kinds[kind]), func(name string) bool { return len(l.whole[name].used) == 0 })
		if len(filled) > 0 {
			pairs = append(pairs, pair{filled, flippedBit}, pair{filled, zeroedBlock}, pair{filled, truncation})
		}
	}
	for _, dirs := range l.listDeletableDirs() {
		pairs = append(pairs, pair{dirs, deletedDirs})
	}
	l.t.Logf("%d pairs for the kinds %s", len(pairs), slices.Sorted(maps.Keys(kinds)))
	order := random.Perm(len(pairs))
	outcomes := map[string]int{}
	for i := range cases {
		p := pairs[order[i%len(pairs)]]
		if p.damage == deletedDirs {
			outcomes[l.expectRepair(fmt.Sprintf("case %d, %s %s", i, p.damage, p.files), l.whole.without(p.files...))]++
			continue
		}
		name := p.files[random.IntN(len(p.files))]
		used := l.whole[name].used
		at := random.IntN(max(len(used), 1))
		for at < len(used) && !slices.ContainsFunc(used[at:min(at+16, len(used))], func(b byte) bool { return b != 0 }) {
			at = random.IntN(len(used)) // damage to padding would prove little
		}
		files := maps.Clone(l.whole)
		files.damage(name, p.damage, at)
		what := fmt.Sprintf("case %d, %s at byte %d of %d in %s", i, p.damage, at, len(used), name)
		if strings.HasPrefix(name, "blobs/") {
			outcomes[l.expectBlobRepair(what, files, digest.NewDigestFromEncoded(digest.SHA256, filepath.Base(name)))]++
		} else {
			outcomes[l.expectRepair(what, files)]++
		}
	}
	return outcomes
}

// TestDamageSweep damages one file of a data directory at a time, or deletes directories. DAMAGE_CASES is the number of
// cases, and DAMAGE_SEED chooses them.
func TestDamageSweep(t *testing.T) {
	t.Parallel()
	cases, _ := strconv.Atoi(os.Getenv("DAMAGE_CASES"))
	seed, _ := strconv.ParseUint(os.Getenv("DAMAGE_SEED"), 10, 64)
	meshes := []struct {
		name        string
		size        int
		hasSnapshot bool
	}{
		{"lone node", 1, false}, {"lone node with a snapshot", 1, true},
		{"site", 0, false}, {"site with a snapshot", 0, true},
		{"voter", 3, false}, {"voter with a snapshot", 3, true},
		{"voter of two", 2, false}, {"voter of two with a snapshot", 2, true},
	}
	casesEach := (cmp.Or(cases, 40) + len(meshes) - 1) / len(meshes)
	for i, mesh := range meshes {
		t.Run(mesh.name, func(t *testing.T) {
			t.Parallel()
			runScalable(t, "DAMAGE_CASES", func(t *testing.T) {
				outcomes := newDamageLab(t, mesh.size, mesh.hasSnapshot).sweep(rand.New(rand.NewPCG(seed, uint64(i))), casesEach)
				for _, outcome := range slices.Sorted(maps.Keys(outcomes)) {
					t.Logf("%4d %s", outcomes[outcome], outcome)
				}
			})
		})
	}
}
