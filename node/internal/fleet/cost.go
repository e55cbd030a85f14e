package fleet

import (
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// completeCost returns report with the Cost of other, if report names that only by its ID.
func completeCost(report, other sitelist.Report) sitelist.Report {
	if report.Cost == nil && report.CostID == other.CostID {
		report.Cost = other.Cost
	}
	return report
}

// getFinishedCostID returns "" unless the report has the cost of a finished update. Progress alone is not worth a summary.
func getFinishedCostID(report sitelist.Report) string {
	if report.Cost == nil || report.Cost.IsUnfinished {
		return ""
	}
	return report.CostID
}

// WantsCost reports whether the last report of a site names a Cost that this node lacks.
func (c *Centre) WantsCost(name string) (isWanted bool) {
	_ = c.directory.read(func(r *records) { // RecordReport reports the error
		if s := r.sites[name]; s != nil {
			report := r.summaryOf(s).merge(c.localObservation(s)).Report
			isWanted = report.CostID != "" && report.Cost == nil
		}
	})
	return isWanted
}

// costTally builds an admin.LinkCost from one site after another.
type costTally struct {
	sum   admin.LinkCost
	whole admin.WholeLayerTally
}

func newCostTally() *costTally { return &costTally{whole: admin.WholeLayerTally{}} }

// addLastUpdate counts the last update of a site. A site without a link counts for nothing.
func (t *costTally) addLastUpdate(v siteView) {
	switch cost := v.known.Report.Cost; {
	case !v.site.isEnrolled():
	case cost == nil:
		t.sum.Unreported++
	case !cost.Updated.IsZero():
		t.addSite(cost.Size, cost.Bytes, cost.IsUnfinished)
		t.sum.StoppedBytes += cost.StoppedBytes
		if cost.Updated.After(t.sum.Updated) {
			t.sum.Updated = cost.Updated
		}
		for _, image := range cost.Images {
			if !image.IsEarlier {
				t.addWholeLayers(image)
			}
		}
	}
}

// addImage counts what an image has taken at a site. isComplete says that the site has all of it.
func (t *costTally) addImage(v siteView, image imageSearch, isComplete bool) {
	var reported []sitelist.ImageCost
	if cost := v.known.Report.Cost; cost != nil {
		reported = cost.Images
	}
	id := sitelist.ReferrerID(image.digest)
	if i := slices.IndexFunc(reported, func(c sitelist.ImageCost) bool { return c.Repo == image.repo && c.ID == id }); i >= 0 {
		t.addSite(reported[i].Size, reported[i].Bytes, !isComplete)
		t.addWholeLayers(reported[i])
	} else if isComplete && v.site.isEnrolled() {
		t.sum.Unreported++
	}
}

func (t *costTally) addSite(size, bytes int64, isUnfinished bool) {
	t.sum.Sites++
	t.sum.Size += size
	t.sum.Bytes += bytes
	if isUnfinished {
		t.sum.Unfinished++
	}
}

func (t *costTally) addWholeLayers(image sitelist.ImageCost) {
	for _, l := range image.Whole {
		t.whole.Add(admin.WholeLayer{Image: image.Name.String(), Digest: l.Digest, Size: l.Size, Sites: 1, Bytes: l.Bytes, Reason: l.Reason}, l.IsChunked)
	}
}

func (t *costTally) summarize() admin.LinkCost {
	t.sum.Whole = t.whole.ListLargest()
	return t.sum
}

// SumLastUpdates returns what the last updates of all sites have taken, and the bytes of their whole layers by reason. It
// asks no other node.
func (c *Centre) SumLastUpdates() (sum admin.LinkCost, wholeBytes map[string]int64) {
	tally := newCostTally()
	wholeBytes = map[string]int64{}
	_ = c.directory.read(func(r *records) { // requests report the error
		for _, s := range r.sites {
			known := r.summaryOf(s).merge(c.localObservation(s))
			tally.addLastUpdate(siteView{site: s, known: known})
			if known.Report.Cost == nil || !s.isEnrolled() {
				continue
			}
			for reason, bytes := range known.Report.Cost.WholeBytes {
				wholeBytes[reason] += bytes
			}
		}
	})
	return tally.sum, admin.SumByReason(wholeBytes)
}
