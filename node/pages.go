package node

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/web"
)

// pages returns what the web pages are made from, nil where there are to be none.
func (n *Node) pages() func(context.Context) web.Mesh {
	if n.cfg.NoWeb {
		return nil
	}
	return func(ctx context.Context) web.Mesh { return pageOf(n.buildStatusReport(ctx)) }
}

// moment returns t in words, with the day unless that is today.
func moment(t, now time.Time) string {
	if t.YearDay() == now.YearDay() && t.Year() == now.Year() {
		return t.Format("15:04 MST")
	}
	return t.Format("2 January 15:04 MST")
}

// pageNotes returns the notes for a page, first those that an operator must act on.
func pageNotes(s statusReport) (notes []web.Note) {
	for _, one := range s.notes {
		notes = append(notes, web.Note{Text: sentence(cmp.Or(one.text, one.line), s.Members), Wrong: one.wrong, More: one.more})
	}
	for _, m := range s.Members {
		if m.Failing != nil { // why is for those who may see digests
			text := m.Name + " could not copy " + blobs(int64(m.Failing.Blobs), "blob", "blobs") + ", and tries again"
			notes = append(notes, web.Note{Text: text, More: seeStatus})
		}
	}
	slices.SortStableFunc(notes, func(a, b web.Note) int {
		switch {
		case (a.Wrong == "") == (b.Wrong == ""):
			return 0
		case a.Wrong != "":
			return -1
		}
		return 1
	})
	return notes
}

// sentence returns a line of the status with a capital, unless it begins with a name.
func sentence(line string, members []MemberStatus) string {
	first, _, _ := strings.Cut(line, " ")
	named := func(m MemberStatus) bool { return m.Name == strings.TrimSuffix(first, ":") }
	if line == "" || slices.ContainsFunc(members, named) {
		return line
	}
	return strings.ToUpper(line[:1]) + line[1:]
}

// pageOf is a Status for people who read the glossary rather than the API.
func pageOf(s statusReport) web.Mesh {
	m := web.Mesh{Notes: pageNotes(s), MoreTransfers: s.TransfersTotal - len(s.Transfers)}
	for _, t := range s.Transfers {
		m.Transfers = append(m.Transfers, web.Transfer{
			From: t.From.Name, FromZone: t.From.Zone, To: t.To.Name, ToZone: t.To.Zone,
			Received: t.Received, Size: t.Size, Rate: t.Rate, Repair: t.Repair,
		})
	}
	for _, z := range s.Zones {
		whole, why := z.Whole()
		m.Traffic = append(m.Traffic, web.Traffic{
			From: z.From, To: z.To, Bytes: z.Pull + z.Push + z.Repair + z.Rebalance, Saved: z.Saved, Whole: int(whole), Why: why,
		})
	}
	for _, one := range s.Members {
		row := web.Member{
			Name: one.Name, Zone: one.Zone, Role: one.Role, State: one.State, Up: one.State == "up", Leads: one.Role == "leader",
			Version: one.Version, Address: one.Address,
		}
		if d := one.Disk; d.Total > 0 {
			row.Disk, row.Used = int64(d.Total), int((d.Total-min(d.Free, d.Total))*100/d.Total)
		}
		if row.Role == "replica" {
			row.Role = "non-voter"
		}
		switch {
		case !row.Up:
			row.State = "unreachable"
			if !one.LastUp.IsZero() {
				row.State += " since " + moment(one.LastUp.UTC(), time.Now().UTC())
			}
		case one.Standing == "draining":
			row.State = "up, draining"
		}
		m.Members = append(m.Members, row)
	}
	return m
}
