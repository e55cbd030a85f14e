package edge

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const adviceForImport = "import the bundle that is missing, or one that was exported with a new flotilla bundle inventory"

var (
	errNotSwitched = errors.New("the tag does not point to the desired image")
	errUnfinished  = errors.New("the last import has not finished, or a later bundle overrides it")
	errNoSite      = oci.ErrNotFound.Because("this mesh follows no centre: start it with --edge-of, import a bundle, or run flotilla edge list at a centre")
)

// inspectList compares the mesh with the newest list of a scope, and changes nothing. Unless isThorough is set, it
// looks for the blobs only if the ledger does not call the list complete.
func (a *Applier) inspectList(ctx context.Context, scopeName string, isThorough bool) (sitelist.List, sitelist.Report, error) {
	p, err := a.newPass(ctx, ApplyOptions{Scope: scopeName, Offline: true}, source{copier: a.cfg.Mesh, now: a.cfg.Now})
	if err != nil {
		return sitelist.List{}, sitelist.Report{}, err
	}
	stored := p.ledger.Scopes[scopeName]
	wasComplete := stored.Complete == p.list.Hash
	report := sitelist.Report{Current: p.list.Hash, Paused: p.list.Settings.IsPaused()}
	var outcome ApplyResult
	for _, e := range p.entries {
		if wasComplete && !isThorough && p.isServed(e) && a.checkBlocks(ctx, e.Image) == nil {
			continue
		}
		if err := p.inspectEntry(ctx, e, wasComplete); err != nil {
			tag := describeIncomplete(e.Image, e.missingBytes(), err)
			tag.hollow = p.findHollowImage(ctx, e)
			tag.Served = a.readStoredImage(tag)
			outcome.Incomplete, report.Incomplete = append(outcome.Incomplete, tag), append(report.Incomplete, tag.IncompleteImage)
			report.MissingBytes += tag.MissingBytes
		}
	}
	hasLeftovers := !wasComplete && slices.ContainsFunc(p.ledger.listLeaving(scopeName), func(name sitelist.Name) bool {
		return !p.ledger.isInGrace(name, p.now())
	})
	outcome.IsStaged = report.Paused && (hasLeftovers || len(report.Incomplete) > 0)
	var unfinished error
	if scopeName == "" && ((hasLeftovers && !report.Paused) || p.ledger.isOverridden(scopeName)) {
		unfinished = errUnfinished
	}
	report.Reason, report.Message = summarizeOutcome(outcome, unfinished)
	if stored.Hold != "" {
		report.Reason, report.Message = sitelist.ReasonHeld, stored.Hold.describe()+": check the bundle, then import it with --allow-older"
	}
	report.IncompleteCount = len(report.Incomplete)
	if report.Reason == "" && report.IncompleteCount == 0 {
		report.Complete = p.list.Hash
	} else if !wasComplete {
		report.Complete = stored.Complete
	}
	return p.list, report.WithDirectives(p.list, stored.LostBlocks...), ctx.Err()
}

// inspectEntry returns why the mesh does not serve an entry with its attachments, or nil.
func (p *pass) inspectEntry(ctx context.Context, e *entry, wasListComplete bool) error {
	served, err := p.applier.readTag(e.Name())
	if err != nil || (e.err != nil && served != e.Digest) {
		return cmp.Or(err, e.err)
	}
	_, wasCopied := p.copied[newCopyKey(e.Image)]
	if served == "" && p.opts.Scope != "" && wasListComplete { // an administrator may delete what patterns have brought
		return nil
	}
	if err := p.applier.checkBlocks(ctx, e.Image); err != nil {
		return err
	}
	diff, err := p.applier.cfg.Mesh.Diff(ctx, e.Repo, e.Digest, e.ParsePlatforms())
	e.missing = map[digest.Digest]oci.Descriptor{}
	for _, b := range diff.Unlinked {
		e.missing[b.Digest] = b
	}
	if err != nil || len(e.missing) > 0 || checkNoRequiredChildMissing(e.Image, diff) != nil {
		return errNotImported
	}
	switch isIntact, err := p.isCopyIntact(ctx, e.Image); {
	case err != nil:
		return err
	case served != e.Digest && isIntact && p.list.Settings.IsPaused():
		return errStaged
	case served != e.Digest && (p.opts.Scope == "" || !wasListComplete):
		return errNotSwitched
	case !isIntact && (wasCopied || !wasListComplete): // the ledger counts the parts for only one list of each tag
		return errNotImported
	}
	return nil
}

// BuildReceipt checks the images of the site's own list, and returns the report for an inventory.
func (s *Site) BuildReceipt(ctx context.Context) (receipt admin.Receipt, err error) {
	if _, hasList := s.cfg.Applier.Listed(""); hasList {
		var list sitelist.List
		list, receipt.Report, err = s.cfg.Applier.inspectList(ctx, "", true)
		if !s.cfg.Applier.areBlocksConfirmed(ctx) {
			receipt.Report.Blocks = nil
		}
		receipt.Serial = list.Serial
		receipt.Report.Identity = s.confirmIdentity(list.Directed().Identity)
	}
	receipt.Report.Use = s.findUseForInventory(ctx)
	receipt.Report.OwnSites = s.countOwnSites(ctx)
	receipt.Report.Logbook = s.readLogbookMark()
	receipt.Report = s.completeReport(receipt.Report)
	if err == nil {
		receipt.Logbook, err = s.exportLogbook(ctx)
	}
	return receipt, err
}

// completeReport adds what the site says of itself to a result of inspectList.
func (s *Site) completeReport(report sitelist.Report) sitelist.Report {
	report.Instance, report.Version, report.Disk, report.Selective = s.cfg.MeshID(), s.cfg.Version, s.cfg.Disk().Disk, true
	s.cfg.Applier.addLeaving(&report)
	return report.Trim()
}

// BundleStatus returns the status of a mesh that gets its lists only in bundles, or ErrNotFound for any other.
// See inspectList for isThorough.
func (s *Site) BundleStatus(ctx context.Context, isThorough bool) (admin.EdgeStatus, error) {
	view, err := s.cfg.Applier.cfg.Ledger.load()
	if err != nil || s.cfg.URL != "" || len(view.Scopes) == 0 {
		return admin.EdgeStatus{}, cmp.Or(err, error(errNoSite))
	}
	if hasCentre, _ := s.cfg.Mirror.HasCentre(); hasCentre {
		return admin.EdgeStatus{}, errNoSite
	}
	status := s.describeLedger()
	status.Tags = 0
	for _, name := range slices.Sorted(maps.Keys(view.Scopes)) {
		if view.Scopes[name].IsPolled {
			continue
		}
		list, report, err := s.cfg.Applier.inspectList(ctx, name, isThorough)
		if err != nil {
			return admin.EdgeStatus{ByBundles: true}, err
		}
		if status.ByBundles {
			report = mergeReports(status.Report, report)
		}
		status.ByBundles, status.Tags, status.Report = true, status.Tags+countRequired(list), report
	}
	if !status.ByBundles {
		return status, errNoSite
	}
	status.Name, status.Report = s.cfg.ReadBundleSite(), s.completeReport(status.Report)
	switch report := status.Report; {
	case report.Reason == sitelist.ReasonHeld:
		status.State = admin.EdgeHeld
		status.Problem = report.Message
	case report.Reason == sitelist.ReasonBlocked:
		status.State = admin.EdgeFailing
		status.Problem = report.Message + ": import a bundle in which that tag has moved or gone"
	case report.Reason == sitelist.ReasonStaged:
		status.State = admin.EdgeStaged
	case report.Reason == "" && report.IncompleteCount == 0:
		status.State = admin.EdgeComplete
	default:
		status.State = admin.EdgeFailing
		status.Problem = report.Message + ": " + adviceForImport
	}
	return status, nil
}

// mergeReports adds what is wrong with a further list to the report on the first.
func mergeReports(first, further sitelist.Report) sitelist.Report {
	if further.Reason != "" && (first.Reason == "" || first.Reason == sitelist.ReasonStaged) {
		first.Reason = further.Reason
		first.Message = further.Message
	}
	first.Incomplete = append(first.Incomplete, further.Incomplete...)
	first.IncompleteCount += further.IncompleteCount
	first.MissingBytes += further.MissingBytes
	return first
}
