package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
	"unique"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// silentUseTTL is how long the running images of a silent site count as used, as for a machine that has stopped reporting.
	silentUseTTL = 7 * 24 * time.Hour
	// renewalsPerDay is above 1 because rights change, and images return to the centre.
	renewalsPerDay = 24
)

// usedImages are the images of a sitelist.Use. They are interned, because the lists of sites differ in few images.
type usedImages []unique.Handle[sitelist.UsedImage]

func internImages(images []sitelist.UsedImage) usedImages {
	interned := make(usedImages, len(images))
	for i, image := range images {
		interned[i] = unique.Make(image)
	}
	return interned
}

func (u usedImages) selectRunning() usedImages {
	return slices.DeleteFunc(slices.Clone(u), func(image unique.Handle[sitelist.UsedImage]) bool { return !image.Value().Running })
}

// useTable holds the last images in use that this node has received from each site. Equal lists are shared, so one site's
// report answers for all that run the same.
type useTable struct {
	mu     sync.Mutex
	bySite map[string]*useList
	byHash map[string]*useList
}

type useList struct {
	hash   string
	images usedImages // immutable
	sites  int        // entries of useTable.bySite that point here
}

// put records a site's use, and returns its images if they have changed. If they are not known, the site keeps its earlier ones.
func (t *useTable) put(site string, use sitelist.Use) usedImages {
	t.mu.Lock()
	defer t.mu.Unlock()
	list := t.byHash[use.Hash]
	if list == nil && use.IsWhole() {
		list = &useList{hash: use.Hash, images: internImages(use.Images)}
		t.byHash[use.Hash] = list
	}
	if list == nil || list == t.bySite[site] {
		return nil
	}
	t.removeLocked(site)
	t.bySite[site] = list
	list.sites++
	return list.images
}

func (t *useTable) removeLocked(site string) {
	if list := t.bySite[site]; list != nil {
		delete(t.bySite, site)
		list.sites--
		if list.sites == 0 {
			delete(t.byHash, list.hash)
		}
	}
}

func (t *useTable) find(hash string) (_ usedImages, isKnown bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if list := t.byHash[hash]; list != nil {
		return list.images, true
	}
	return nil, false
}

// retain calls keeps for each site's list, and drops those that it refuses.
func (t *useTable) retain(keeps func(site string, list *useList) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for site, list := range t.bySite {
		if !keeps(site, list) {
			t.removeLocked(site)
		}
	}
}

// WantsUse reports whether this node lacks the images of use.
func (c *Centre) WantsUse(use sitelist.Use) bool {
	_, isKnown := c.uses.find(use.Hash)
	return use.Hash != "" && !isKnown
}

// RenewUse counts the images that sites use as pulled today. Call it periodically. Sites need not repeat
// their lists for that, and each image costs one record a day however many sites use it.
func (c *Centre) RenewUse(context.Context) {
	c.renewalMu.Lock()
	defer c.renewalMu.Unlock()
	now := c.cfg.Now()
	day := now.Truncate(c.cfg.Day)
	period := day.Add(now.Sub(day).Truncate(c.cfg.Day / renewalsPerDay))
	if period.Equal(c.useRenewed) {
		return
	}
	inUse, err := c.collectCurrentUse(now)
	if err := cmp.Or(err, c.notePulls(inUse)); err != nil {
		c.cfg.Log.Debug("the images that sites use are not recorded yet; retrying", "error", err)
		return
	}
	c.useRenewed = period
}

// AwaitsUse reports whether the centre has just started after a day or more, and sites that used images before have had no time
// to say so again. Those images look unused until then.
func (c *Centre) AwaitsUse() (isWaiting bool) {
	now := c.cfg.Now()
	if now.Sub(c.started) >= offlineTimeout {
		return false
	}
	_ = c.directory.read(func(r *records) { // requests report the error
		for _, s := range r.sites {
			summary := r.summaryOf(s)
			use := summary.merge(c.localObservation(s)).Report.Use
			wasCutOff := !summary.IsOffline && now.Sub(summary.LastContact) > c.cfg.Day
			isWaiting = isWaiting || (wasCutOff && !use.IsWhole() && c.WantsUse(use))
		}
	})
	return isWaiting
}

// collectCurrentUse returns the lists that still count, and forgets those of removed sites and those that are replaced. What
// an inventory calls running counts until the next one.
func (c *Centre) collectCurrentUse(now time.Time) (map[*site]usedImages, error) {
	inUse := map[*site]usedImages{}
	err := c.directory.read(func(r *records) {
		c.uses.retain(func(name string, list *useList) bool {
			s := r.sites[name]
			if s == nil {
				return false
			}
			heard := c.localObservation(s)
			known := r.summaryOf(s).merge(heard)
			isReplacedElsewhere := known.Report.Use.Hash != "" && known.Report.Use.Hash != heard.Report.Use.Hash
			if heard.Reported.IsZero() || isReplacedElsewhere {
				return false
			}
			switch silence := now.Sub(known.Reported) - s.silenceLimit(); {
			case silence < sitelist.IdleReportInterval && list.hash == known.Report.Use.Hash:
				inUse[s] = list.images
			case silence < silentUseTTL:
				inUse[s] = list.images.selectRunning()
			}
			return true
		})
		for _, s := range r.sites {
			if images := r.summaryOf(s).Report.Use.Images; len(images) > 0 {
				inUse[s] = internImages(images).selectRunning()
			}
		}
	})
	return inUse, err
}

// notePulls counts as pulled those images that their site may pull and the centre has. Other names thus cost no log entry.
func (c *Centre) notePulls(inUse map[*site]usedImages) error {
	isAllowed := map[unique.Handle[sitelist.UsedImage]]bool{}
	for s, images := range inUse {
		for _, image := range images {
			if !isAllowed[image] && s.mayPull(image.Value().Repo) {
				isAllowed[image] = true
			}
		}
	}
	for handle := range isAllowed {
		image := handle.Value()
		if _, err := c.cfg.Catalog.ManifestHere(image.Repo, image.Digest); err == nil {
			c.cfg.NotePull(image.Repo, image.Digest)
		} else if !oci.IsManifestUnknown(err) {
			return err
		}
	}
	return nil
}

// listUseWarnings returns the line about sites whose reports cannot name all images in use.
func (c *Centre) listUseWarnings() []string {
	count := 0
	_ = c.directory.read(func(r *records) { // requests report the error
		for _, s := range r.sites {
			if r.summaryOf(s).merge(c.localObservation(s)).Report.Use.Omitted > 0 {
				count++
			}
		}
	})
	if count == 0 {
		return nil
	}
	return []string{fmt.Sprintf("sites that use more unpinned images than fit into a report: %d; "+
		"retention cannot protect the rest, so pin what they run; flotilla edge list shows them", count)}
}
