package running

import (
	"cmp"
	"context"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/node/internal/block"
)

// Machine is a machine that reports to the mesh.
type Machine = machineID

// Run is a manifest that machines of one platform run.
type Run struct {
	Repo     string
	Digest   digest.Digest
	Platform string
}

// Runs says what runs on which machines.
type Runs struct {
	// Machines also has, without any machine, what was reported today, yesterday or last.
	Machines map[Run][]Machine
	// Outside counts the images for which the mesh has no repository or no digest, and Unreported the machines without a
	// current report. Both are by account.
	Outside, Unreported map[string]int
	Silent              []string // members that did not answer
}

// currentRuns says what the current reports have.
type currentRuns struct {
	digests map[digest.Digest]bool
	unknown block.UnknownRuns
}

// findRunningDigests returns the set of the manifests that the containers of reports run.
func (r resolver) findRunningDigests(ctx context.Context, reports []*report) map[digest.Digest]bool {
	digests := map[digest.Digest]bool{}
	for _, whole := range reports {
		for _, one := range whole.images {
			if !one.hasEnded() {
				digests[r.findRun(ctx, one).Digest] = true
			}
		}
	}
	return digests
}

// findRun returns what a container runs, or the zero value if the mesh has no repository or no digest for it.
func (r resolver) findRun(ctx context.Context, one reportedImage) Run {
	found := r.resolve(ctx, one)
	switch {
	case one.Refusal != "" || len(found.manifests) == 0:
		return Run{}
	case found.evidence == Assumed && one.Digest != "": // a scan of the tag's image does not vouch for this one
		return Run{one.Repo, one.Digest, one.Platform}
	}
	return Run{cmp.Or(found.repo, one.Repo), found.manifests[0], one.Platform}
}

// ListRuns asks all members for their current reports.
func (s *Service) ListRuns(ctx context.Context) (Runs, error) {
	runs := Runs{Machines: map[Run][]Machine{}, Outside: map[string]int{}, Unreported: map[string]int{}}
	u, err := s.currentUnion()
	if err != nil {
		return runs, err
	}
	resolver := s.newResolver()
	for i, e := range u.entries {
		if !u.mayStillRun(e) && e.LastDay != u.calendar.LastReportDay {
			continue
		}
		if run := resolver.findRun(ctx, reportedImage{image: i}); run.Digest != "" {
			runs.Machines[run] = nil
		}
	}
	view := s.gatherReports(ctx)
	runs.Silent = view.silent
	byAccount := map[string][]*report{}
	outside := map[imageKey]bool{}
	for _, r := range view.reports {
		byAccount[r.Account] = append(byAccount[r.Account], r)
		for _, one := range r.images {
			if one.hasEnded() {
				continue
			}
			if run := resolver.findRun(ctx, one); run.Digest != "" {
				runs.Machines[run] = append(runs.Machines[run], r.machineID)
			} else {
				outside[imageKey{name: one.Name, account: r.Account}] = true
			}
		}
	}
	for key := range outside {
		runs.Outside[key.account]++
	}
	for account, reports := range byAccount {
		runs.Unreported[account] = listMachines(reports, s.cfg.Now()).Unreported
		for _, r := range reports {
			if r.IsSilent {
				runs.Unreported[account]++
			}
		}
	}
	if len(view.reports) == 0 && u.isInUse() { // at least one has reported earlier, and the union does not say whose it is
		runs.Unreported[""] = 1
	}
	return runs, nil
}
