package findings

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/fleet"
)

const (
	maxSearchSize  = 256
	maxNamedPlaces = 5 // of each kind, unless the query asks for all

	// A page ends with the image that takes its estimated JSON over maxPageBytes.
	maxPageBytes = 6 << 20
	imageBytes   = 600
	findingBytes = 250
	nameBytes    = 20
)

// search answers one query from an inventory.
type search struct {
	*inventory
	viewer   api.FindingsViewer
	maxNames int
	isMatch  []bool // for each finding of the result; nil without a search term
}

// Search implements api.Findings.
func (s *Service) Search(ctx context.Context, viewer api.FindingsViewer, query admin.VulnerabilityQuery) (admin.Vulnerabilities, error) {
	if err := s.checkSetUp(); err != nil {
		return admin.Vulnerabilities{}, err
	}
	if len(query.Search) > maxSearchSize {
		return admin.Vulnerabilities{}, oci.ErrUnsupported.Because("an ID or a package has at most %d bytes", maxSearchSize)
	}
	inv, err := s.shareInventory(ctx, query.After != "")
	if err != nil {
		return admin.Vulnerabilities{}, err
	}
	q := search{inventory: inv, viewer: viewer, maxNames: maxNamedPlaces, isMatch: inv.result.matchFindings(query.Search)}
	if query.AllPlaces {
		q.maxNames = math.MaxInt
	}
	visible := slices.DeleteFunc(slices.Clone(inv.images), func(image *inventoryImage) bool { return !q.maySee(image) })
	answer := admin.Vulnerabilities{Scan: s.describeScan(inv.result), Unknown: q.countUnknowns(visible)}
	matching := slices.DeleteFunc(visible, func(image *inventoryImage) bool { return !q.hasMatch(image) })
	answer.Total = len(matching)
	if matching, err = skipEarlierPages(matching, query.After); err != nil {
		return admin.Vulnerabilities{}, err
	}
	answer.Images, answer.Next = q.listPage(matching)
	for i, image := range answer.Images {
		answer.Images[i].Blocked = s.cfg.IsBlocked(image.Repository, image.Digest)
	}
	return answer, nil
}

// inventoryTTL is how long an inventory serves the further pages of answers.
const inventoryTTL = time.Minute

// shareInventory returns an inventory that began after the call, or a recent one for a further page.
func (s *Service) shareInventory(ctx context.Context, isFurtherPage bool) (*inventory, error) {
	isFresh := func(e cached.Entry[*inventory]) bool { return isFurtherPage && e.IsFresh(0) }
	return s.inventory.GetIf(ctx, isFresh, func() (cached.Entry[*inventory], error) {
		inv, err := s.takeInventory(ctx, func(string) bool { return false })
		return cached.Entry[*inventory]{Value: inv, Expiry: time.Now().Add(inventoryTTL)}, err
	})
}

// matchFindings compares IDs as a whole, since one may be the start of another. A part of a package's name is enough,
// since scanners write log4j as org.apache.logging.log4j:log4j-core. The source package counts too, since advisories say
// openssl where an image has libssl3.
func (r *result) matchFindings(term string) []bool {
	term = strings.ToLower(strings.TrimSpace(term))
	if term == "" {
		return nil
	}
	isTerm := func(id string) bool { return strings.EqualFold(id, term) }
	name, version := splitPackageTerm(term)
	isMatch := make([]bool, len(r.Findings))
	for i := range r.Findings {
		f := &r.Findings[i]
		hasName := strings.Contains(strings.ToLower(f.Package), name) || strings.Contains(strings.ToLower(f.Source), name)
		hasVersion := version == "" || matchesVersion(f.Installed, version) || matchesVersion(f.SourceVersion, version)
		isMatch[i] = isTerm(f.ID) || slices.ContainsFunc(f.Aliases, isTerm) || (hasName && hasVersion)
	}
	return isMatch
}

// splitPackageTerm splits PACKAGE[@VERSION]. A leading @ belongs to the name, as in npm's @scope/name.
func splitPackageTerm(term string) (name, version string) {
	if pkg, version, hasVersion := strings.CutLast(term, "@"); hasVersion && pkg != "" {
		return pkg, normalizeVersion(version)
	}
	return term, ""
}

// matchesVersion also accepts the version without a distribution's epoch and revision, since advisories say 5.6.0 where an
// image has 1:5.6.0-2.
func matchesVersion(installed, wanted string) bool {
	installed = normalizeVersion(installed)
	if _, version, hasEpoch := strings.Cut(installed, ":"); hasEpoch && !strings.Contains(wanted, ":") {
		installed = version
	}
	rest, hasPrefix := strings.CutPrefix(installed, wanted)
	return hasPrefix && (rest == "" || strings.ContainsAny(rest[:1], "-+~"))
}

// normalizeVersion drops the v of a Go module's version, which advisories often omit.
func normalizeVersion(version string) string {
	return strings.TrimPrefix(strings.ToLower(version), "v")
}

// maySee hides an image of which only a site's report tells, as that report is hidden.
func (q search) maySee(image *inventoryImage) bool {
	isOnlyAtSites := (image.presence == deleted || image.presence == absent) && len(image.runs) == 0
	return q.viewer.MayRead(image.repo) && (!isOnlyAtSites || q.viewer.MaySeeSites(image.repo))
}

func (q search) maySeeMachinesOf(account string) bool {
	return q.viewer.SeesPlaces || (account != "" && account == q.viewer.Account)
}

// position is an image's place in the order of answers. Its text is the cursor of a page.
type position struct {
	counts admin.SeverityCounts
	repo   string
	digest digest.Digest
}

func (p position) compare(other position) int {
	a, b := p.counts, other.counts
	return cmp.Or(b.Critical-a.Critical, b.High-a.High, b.Medium-a.Medium, b.Low-a.Low, b.Unknown-a.Unknown,
		cmp.Compare(p.repo, other.repo), cmp.Compare(p.digest, other.digest))
}

const cursorFormat = "%d,%d,%d,%d,%d %s %s"

func (p position) formatCursor() string {
	c := p.counts
	return fmt.Sprintf(cursorFormat, c.Critical, c.High, c.Medium, c.Low, c.Unknown, p.repo, p.digest)
}

func skipEarlierPages(images []*inventoryImage, cursor string) ([]*inventoryImage, error) {
	if cursor == "" {
		return images, nil
	}
	var last position
	c := &last.counts
	if _, err := fmt.Sscanf(cursor, cursorFormat, &c.Critical, &c.High, &c.Medium, &c.Low, &c.Unknown, &last.repo, &last.digest); err != nil {
		return nil, oci.ErrUnsupported.Because("after must be the field next of the previous page")
	}
	return slices.DeleteFunc(images, func(image *inventoryImage) bool { return image.position.compare(last) <= 0 }), nil
}

// listPage describes the first of the images, and returns the cursor for the rest.
func (q search) listPage(images []*inventoryImage) (page []admin.VulnerableImage, next string) {
	page = make([]admin.VulnerableImage, 0, min(len(images), maxPageBytes/imageBytes))
	size := 0
	for i, image := range images {
		if size > maxPageBytes {
			return page, images[i-1].position.formatCursor()
		}
		one := admin.VulnerableImage{
			Repository: image.repo, PlatformFindings: q.result.describePlatform(image.repo, image.platformImage),
			Indexes: image.indexes, Tags: image.tags, Deleted: image.presence == deleted, Places: q.describePlaces(image),
		}
		one.Findings = q.result.listFindings(q.listMatches(image))
		page = append(page, one)
		size += estimateBytes(one)
	}
	return page, ""
}

func estimateBytes(image admin.VulnerableImage) int {
	p := image.Places
	names := len(p.RunsOn.Names) + len(p.ServedAt.Names) + len(p.MayBeServedAt.Names) + len(p.RunsAt.Names) + len(p.UsedAt.Names)
	for _, f := range image.Findings {
		names += len(f.Aliases)
	}
	return imageBytes + findingBytes*len(image.Findings) + nameBytes*names
}

func (q search) hasMatch(image *inventoryImage) bool {
	return q.isMatch == nil || slices.ContainsFunc(q.result.findScan(image.platformImage).Findings, func(i uint32) bool { return q.isMatch[i] })
}

func (q search) listMatches(image *inventoryImage) (indexes []uint32) {
	if q.isMatch == nil {
		return nil
	}
	for _, i := range q.result.findScan(image.platformImage).Findings {
		if q.isMatch[i] {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func (q search) describePlaces(image *inventoryImage) (places admin.ImagePlaces) {
	if q.viewer.SeesPlaces {
		places.PinnedIn = q.limitNames(image.zones)
	}
	if q.viewer.MaySeeSites(image.repo) {
		places.ServedAt = q.nameSites(image.servedAt)
		places.MayBeServedAt = q.nameSites(image.mayBeServedAt.Without(image.servedAt))
		places.RunsAt = q.nameSites(image.runsAt)
		places.UsedAt = q.nameSites(image.usedAt.Without(image.runsAt))
	}
	var clusters, machines []string
	for _, run := range image.runs {
		for _, m := range q.runs.Machines[run] {
			switch {
			case !q.maySeeMachinesOf(m.Account):
			case m.Cluster == "":
				machines = append(machines, m.Name)
			default:
				clusters = append(clusters, m.Cluster)
				machines = append(machines, m.Cluster+"/"+m.Name)
			}
		}
	}
	places.RunsIn = q.limitNames(sortUnique(clusters))
	places.RunsOn = q.limitNames(sortUnique(machines))
	return places
}

func (q search) limitNames(names []string) admin.Places {
	return admin.Places{Count: len(names), Names: names[:min(len(names), q.maxNames)]}
}

// nameSites only counts the sites for a viewer who may not see their names.
func (q search) nameSites(sites fleet.SiteSet) admin.Places {
	places := admin.Places{Count: sites.Count()}
	if !q.viewer.SeesPlaces {
		return places
	}
	places.Names = slices.Grow(places.Names, min(places.Count, q.maxNames))
	for site := range sites.All {
		if len(places.Names) == q.maxNames {
			break
		}
		places.Names = append(places.Names, q.sites.Sites[site])
	}
	return places
}

func (q search) countUnknowns(visible []*inventoryImage) admin.ScanUnknowns {
	unknown := admin.ScanUnknowns{
		Outside: q.sumVisible(q.runs.Outside), Machines: q.sumVisible(q.runs.Unreported),
		Members: q.limitNames(q.listSilentMembers()), PlacesHidden: !q.viewer.SeesPlaces,
		ImagesHidden: slices.ContainsFunc(q.images, func(image *inventoryImage) bool { return !q.viewer.MayRead(image.repo) }),
	}
	for repo, n := range q.unfetched {
		if n > 0 && q.viewer.MayRead(repo) {
			unknown.Unfetched += n
		}
	}
	seesSites := q.viewer.SeesPlaces
	for _, image := range visible {
		seesSites = seesSites || q.viewer.MaySeeSites(image.repo)
		switch summary := q.result.findSummary(image.platformImage); {
		case image.use == unused: // no scan looks at it again
		case summary.State == admin.ScanMissing:
			unknown.NotScanned++
		case summary.State == admin.ScanFailed:
			unknown.Failed++
		case summary.State == admin.ScanEmpty:
			countEmptyImage(&unknown, summary.Gap)
		case q.result.findScan(image.platformImage).Revision < scanresult.Revision:
			unknown.OldFormat++
		case summary.Database.Before(q.result.info.Database):
			unknown.Outdated++
		}
	}
	if seesSites {
		unknown.SiteCount = len(q.sites.Unknown)
	}
	if q.viewer.SeesPlaces {
		unknown.Sites = q.sites.Unknown[:min(unknown.SiteCount, q.maxNames)]
	}
	return unknown
}

func countEmptyImage(unknown *admin.ScanUnknowns, gap admin.ScanGap) {
	unknown.Empty++
	switch gap {
	case admin.GapEndOfLife:
		unknown.EndOfLife++
	case admin.GapUnsupportedOS:
		unknown.UnsupportedOS++
	case admin.GapUnknownCoverage:
		unknown.UnknownCoverage++
	case admin.GapSkippedPackages:
		unknown.SkippedPackages++
	}
}

func (q search) sumVisible(byAccount map[string]int) (sum int) {
	for account, n := range byAccount {
		if q.maySeeMachinesOf(account) {
			sum += n
		}
	}
	return sum
}
