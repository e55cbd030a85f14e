package node

import (
	"errors"
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
)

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
