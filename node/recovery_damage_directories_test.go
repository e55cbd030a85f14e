package node

import (
	"errors"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// without returns a copy of d that lacks the directories.
func (d diskImage) without(dirs ...string) diskImage {
	files := maps.Clone(d)
	maps.DeleteFunc(files, func(name string, _ storedFile) bool {
		return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(name, dir+"/") })
	})
	return files
}

// listDeletableDirs returns the sets of directories without which a whole copy of the metadata remains.
func (l *damageLab) listDeletableDirs() [][]string {
	sets := [][]string{{"raft/state"}, {"raft/raft"}, {"raft/snapshots"}, {"raft/raft", "raft/snapshots"}}
	if len(l.nodes) == 1 {
		return sets
	}
	return append(sets, [][]string{
		{"raft"}, {"raft/state", "raft/raft"}, {"raft/state", "raft/snapshots"}, {"raft/state", "raft/raft", "raft/snapshots"},
	}...)
}

func (l *damageLab) isVoterOfTwo() bool { return len(l.nodes) == 2 }

// revertNonVoter returns the other node of two to the time of l.whole. It would otherwise be ahead of its only voter.
func (l *damageLab) revertNonVoter() {
	l.nodes[1].Stop()
	err := l.nonVoter.write(l.cfgs[1].Data)
	if err == nil {
		l.nodes[1], err = Start(l.t.Context(), l.cfgs[1])
	}
	if err != nil {
		l.t.Fatal(err)
	}
}

func TestVoterOfTwoLosesBothStores(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newDamageLab(t, 2, false)
		l.expectRepair("damaged", l.withBothStoresDamaged())
		l.cfgs[0].Managed = true
		l.expectRepair("deleted on a managed node", l.whole.without("raft"))
		l.cfgs[0].Managed = false

		t.Log("the blobs of a push that the non-voter's metadata lacks stay on both nodes")
		lost := newImage(100)
		l.push(0, labRepo, "lost", lost)
		var blobs []string
		for i, files := range []diskImage{l.whole, l.nonVoter} {
			l.nodes[i].Stop()
			now, err := readDiskImage(l.cfgs[i].Data)
			if err != nil {
				t.Fatal(err)
			}
			for name, f := range now {
				if strings.HasPrefix(name, "blobs/") && files[name].size == 0 {
					files[name] = f
					blobs = append(blobs, filepath.Join(l.cfgs[i].Data, name))
				}
			}
		}
		l.expectRepair("deleted", l.whole.without("raft"))
		if loss := l.findWarning(health.RecoveryLoss); !strings.Contains(loss, "never reached n1") || len(blobs) < 2 {
			t.Fatalf("the warning %q, and the blobs %q", loss, blobs)
		}
		collect := func() (left int) {
			longAgo := time.Now().AddDate(0, -1, 0)
			for _, name := range blobs {
				_ = os.Chtimes(name, longAgo, longAgo) // a missing one is counted below
			}
			for i := range l.nodes {
				l.operate(i, http.StatusAccepted, http.MethodPost, "gc")
			}
			<-time.After(5 * time.Second)
			for _, name := range blobs {
				if _, err := os.Stat(name); err == nil {
					left++
				}
			}
			return left
		}
		if left := collect(); left != len(blobs) {
			t.Errorf("%d of %d blobs are left", left, len(blobs))
		}
		for i := range l.nodes {
			l.deleteData(i, "raft/loss.json")
		}
		l.await("the collection to resume", func() error {
			if collect() > 0 {
				return errors.New("blobs are left")
			}
			return nil
		})
	})
}

// A node without metadata and without a member that answers founds no second mesh, and says what it needs.
func TestNodeWithoutMetadataWaits(t *testing.T) {
	t.Parallel()
	for size, cause := range map[int]string{1: "flotilla restore", 2: "n1 does not answer"} {
		t.Run(cause, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				c := newCluster(t, size)
				for _, n := range c.nodes {
					n.Stop()
				}
				c.deleteData(0, "raft")
				n, err := Start(t.Context(), c.cfgs[0])
				if err != nil {
					t.Fatal(err)
				}
				c.nodes[0] = n
				<-time.After(2 * joinTimeout)
				if err := n.Ready(); err == nil || !strings.Contains(err.Error(), cause) || n.catalog.Status().Elections > 0 {
					t.Errorf("readiness %v; %+v", err, n.catalog.Status())
				}
			})
		})
	}
}

// A paused site returns with the release that it served, without its centre, and switches only when it is resumed.
func TestPausedSiteLosesBothStores(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newDamageLab(t, 0, false)
		stageRelease := func() image {
			next := newImage(5000)
			l.centre.publish(labRepo, "stable", next)
			l.centre.awaitShop(admin.SiteStaged, sitelist.ReasonStaged, next)
			return next
		}
		l.centre.administer(http.MethodPost, "site-pause?site=shop-*", "")
		next := stageRelease()
		<-time.After(7 * time.Second) // the seed is synced
		l.await("a copy of the data directory", func() (err error) {
			l.whole, err = readDiskImage(l.cfgs[0].Data)
			return err
		})
		deleted := maps.Clone(l.whole)
		maps.DeleteFunc(deleted, func(name string, _ storedFile) bool { return strings.HasPrefix(name, "raft/") })
		for what, files := range map[string]diskImage{"damaged": l.withBothStoresDamaged(), "deleted": deleted} {
			restore := l.cutCentre()
			if err := l.startFrom(files); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			l.awaitTags(what)
			l.awaitImages(what, "")
			restore()
			next = stageRelease()
			l.awaitTags(what)
			l.await("the collection of blobs to resume", func() error {
				if l.nodes[0].catalog.IsReseeded() {
					return errors.New("it is held")
				}
				return nil
			})
		}
		l.centre.administer(http.MethodPost, "site-resume?site=shop-*", "")
		l.centre.awaitShop(admin.SiteComplete, "", next)
		l.pull(0, labRepo, "stable", next)
	})
}
