package node

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/node/internal/bucket"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// webMeshProvider returns the function that supplies the mesh status to the web pages, or nil if the
// pages are disabled.
func (n *Node) webMeshProvider() func(context.Context) web.Mesh {
	if n.cfg.NoWeb {
		return nil
	}
	return func(ctx context.Context) web.Mesh {
		view := toWebMesh(n.buildStatusReport(ctx))
		states, pauses := n.fleet.CountStates()
		view.SiteCounts = states
		view.PausedSites = pauses[admin.PauseRequested] + pauses[admin.PauseConfirmed] + pauses[admin.PauseUnsupported]
		return view
	}
}

// formatTimeOfDay formats t as hours and minutes, with the date unless it is the same day as now.
func formatTimeOfDay(t, now time.Time) string {
	if t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04 MST")
	}
	return t.Format("2 January 15:04 MST")
}

// webWarnings converts the warnings for the web pages, the worst first.
func webWarnings(s statusReport) (notes []web.Note) {
	for _, one := range slices.SortedStableFunc(slices.Values(s.warnings), health.CompareUrgency) {
		notes = append(notes, web.Note{
			Text:          capitalizeUnlessName(cmp.Or(one.PageText, one.Note), s.Members),
			Wrong:         one.Problem,
			More:          one.More,
			IsForAuditors: isAboutAccessOrQuotas(health.Code(one.Code)),
		})
	}
	for _, m := range s.Members {
		if m.Failing != nil { // the reason is omitted, because it may contain digests
			text := m.Name + " could not copy " + admin.Pluralize(m.Failing.Blobs, "blob", "blobs") + ", and tries again"
			notes = append(notes, web.Note{Text: text, More: web.More{Command: "flotilla status"}})
		}
	}
	return notes
}

// isAboutAccessOrQuotas reports whether a warning is about accounts, rules or quotas that are hidden from most accounts.
func isAboutAccessOrQuotas(code health.Code) bool {
	switch code {
	case health.Accounts, health.NodeAccounts, health.BlockedNames, health.ScanAccess, health.SettingsUnsafe, health.Quotas:
		return true
	}
	return false
}

// toWebOutage converts the outage of s, whose warnings are sorted by urgency.
func toWebOutage(outage admin.Outage, s statusReport) *web.Outage {
	capitalize := func(line string) string { return capitalizeUnlessName(line, s.Members) }
	view := &web.Outage{IsQuorumLost: outage.IsQuorumLost, Cause: capitalize(outage.Cause), Detail: capitalize(outage.Detail)}

	for i, w := range s.warnings {
		if !outage.Covers(w.Warning) {
			continue
		}
		if i == 0 {
			view.Wrong = w.Problem
		}

		switch {
		case slices.Contains(outage.Effects, w.Message):
			effect := web.Note{Text: capitalize(w.Note)}
			if w.More.Command != "flotilla status" && !strings.Contains(w.Note, w.More.Command) {
				effect.More = w.More
			}
			view.Effects = append(view.Effects, effect)
		case health.Code(w.Code) == health.MembersDown:
			// The page's text also says since when, and whether the mesh would survive another failure.
			view.Detail = capitalize(w.PageText)
		}
	}

	for _, step := range []admin.OutageStep{outage.Restart, outage.GiveUp} {
		view.NextSteps = append(view.NextSteps, web.Step{Text: capitalize(step.Text), Command: step.Command})
	}
	return view
}

// capitalizeUnlessName capitalizes line unless it begins with a member's name.
func capitalizeUnlessName(line string, members []admin.MemberStatus) string {
	first, _, _ := strings.Cut(line, " ")
	named := func(m admin.MemberStatus) bool { return m.Name == strings.TrimRight(first, ":,") }
	if line == "" || slices.ContainsFunc(members, named) {
		return line
	}
	return strings.ToUpper(line[:1]) + line[1:]
}

// toWebVerdict converts the verdict of s. It omits the text of a problem, which the page has among its notes.
func toWebVerdict(s admin.Status) web.Verdict {
	switch {
	case s.Health != "ok":
		return web.Verdict{Text: "not ok", Wrong: "the mesh is not healthy"}
	case s.IsDegraded:
		return web.Verdict{Text: s.DescribeHealth(), Wrong: "the mesh is degraded"}
	}
	return web.Verdict{Text: s.DescribeHealth()}
}

// toWebMesh converts a status for the web pages, which use the glossary's terms instead of the
// API's.
func toWebMesh(s statusReport) web.Mesh {
	m := web.Mesh{MoreTransfers: s.TransfersTotal - len(s.Transfers), Bucket: bucket.Redact(s.Bucket)}

	if outage, isFound := s.FindOutage(); isFound {
		s.warnings = slices.SortedStableFunc(slices.Values(s.warnings), health.CompareUrgency)
		m.Outage = toWebOutage(outage, s)
		s.warnings = slices.DeleteFunc(s.warnings, func(w health.Warning) bool { return outage.Covers(w.Warning) })
	}
	m.Notes = webWarnings(s)

	// Some problems, such as blobs that cannot be counted, have no warning that would tell them.
	verdict := toWebVerdict(s.Status)
	if s.Health != "ok" && m.Worst() == "" {
		problem := web.Note{Text: capitalizeUnlessName(s.Health, s.Members), Wrong: verdict.Wrong}
		m.Notes = slices.Insert(m.Notes, 0, problem)
	}
	m.Verdict = verdict

	if s.Running != nil {
		m.Running = s.Running.String()
	}
	for _, t := range s.Transfers {
		m.Transfers = append(m.Transfers, web.Transfer{
			From: t.From.Name, FromZone: t.From.Zone, To: t.To.Name, ToZone: t.To.Zone,
			Received: t.Received, Size: t.Size, Rate: t.Rate, Repair: t.Repair, Background: t.Background, Delta: t.Delta.String(),
		})
	}
	for _, z := range s.Zones {
		whole, why := z.Whole()
		m.Traffic = append(m.Traffic, web.Traffic{
			From: z.From, To: z.To, Bytes: z.Pull + z.Push + z.Repair + z.Rebalance, Saved: z.Saved, Whole: int(whole), Why: why,
		})
	}
	for _, z := range s.ZoneStatus {
		m.ZoneRisks = append(m.ZoneRisks, web.ZoneRisk{
			Name: z.Name, IsDown: z.Up == 0, PushesSurvive: z.PushesSurvive, MayLosePushes: z.MayLosePushes,
			OnlyHere: z.OnlyHere, OnlyHereSince: z.OnlyHereSince, LogLag: z.LogLag,
		})
	}
	for _, one := range s.Members {
		row := web.Member{
			Name: one.Name, Zone: one.Zone, Role: one.Role, State: one.State, Up: one.State == "up", Leads: one.Role == "leader",
			Version: one.Version, Address: one.Address, Deltas: one.Deltas.String(),
		}
		if d := one.Disk; d.Total > 0 {
			row.Disk = int64(d.Total)
			row.Used = int((d.Total - min(d.Free, d.Total)) * 100 / d.Total)
		}
		if row.Role == "replica" {
			row.Role = "non-voter"
		}
		switch {
		case !row.Up:
			row.State = "unreachable"
			if !one.LastUp.IsZero() {
				row.State += " since " + formatTimeOfDay(one.LastUp.UTC(), time.Now().UTC())
			}
		case one.Standing == "draining":
			row.State = "up, draining"
		}
		m.Members = append(m.Members, row)
	}
	return m
}
