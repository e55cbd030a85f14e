package census

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Fill writes the summary into s, whose Members, Votes and Copies must be set. Copies has the
// results of the last reconcile passes, which remain as a lower bound if the counts are unknown.
func (sum Summary) Fill(s *admin.Status) {
	c := &s.Copies
	c.Unknown = sum.whyUnknown(s.Members)
	c.Unavailable = sum.Unavailable
	c.OneDomain = sum.OneDomain
	c.OnlyInBucket = sum.OnlyInBucket
	if c.Unknown == "" {
		c.Short = sum.Short
		c.OneZone = sum.OneZone
		c.Lost = sum.Lost
		c.Recent = true
	} else {
		c.Short, c.OneZone, c.Lost = max(c.Short, sum.Short), max(c.OneZone, sum.OneZone), max(c.Lost, sum.Lost)
	}
	for i := range s.Members {
		m := &s.Members[i]
		sole := sum.OnlyOnNode[m.ID]
		if m.State == "down" {
			sole = sum.Unavailable
		}
		if c.Unknown == "" && len(s.Members) > 1 {
			m.SoleCopies = &sole
		}
	}
	s.ZoneStatus = sum.describeZones(s)
}

// describeZones returns the status of each zone, or nil if the mesh has only one.
func (sum Summary) describeZones(s *admin.Status) (zones []admin.ZoneStatus) {
	members := map[string]int{}
	up := map[string]int{}
	zonesWithDown := map[string]bool{}
	for _, m := range s.Members {
		members[m.Zone]++
		if m.State == "up" {
			up[m.Zone]++
		} else {
			zonesWithDown[m.Zone] = true
		}
	}
	if len(members) < 2 {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(members)) {
		z := admin.ZoneStatus{Name: name, Members: members[name], Up: up[name], PushesSurvive: s.Votes.SurvivesZone(name)}
		staysWritable := s.Votes.Voters > 0 && s.Votes.Spare >= 0 && !slices.Contains(s.Votes.NeededZones, name)
		z.MayLosePushes = staysWritable && !z.PushesSurvive

		// If members of several zones are down, nobody knows which of them has the unavailable blobs.
		isAmbiguous := sum.Unavailable > 0 && zonesWithDown[name] && len(zonesWithDown) > 1
		if only := sum.OnlyInZone[name]; s.Copies.Unknown == "" && !isAmbiguous {
			z.OnlyHere = &only.Blobs
			z.OnlyHereSince = only.Since
		}
		if lag, isKnown := sum.logLags[name]; isKnown && sum.hasIndex {
			z.LogLag = &lag
		}
		zones = append(zones, z)
	}
	return zones
}

// whyUnknown returns the reason why the counts may be incomplete, or "" if they are complete.
func (sum Summary) whyUnknown(members []admin.MemberStatus) string {
	switch {
	case !sum.hasReporter:
		return "no member that stores blobs is up"
	case len(sum.silent) > 0:
		return "no answer from " + listNames(members, sum.silent)
	case !sum.hasIndex:
		return "no leader confirms that the metadata is current"
	case len(sum.counting) > 0:
		return "the count is not finished on " + listNames(members, sum.counting)
	case sum.Unproven > 0:
		return "some members do not answer each other"
	}
	return ""
}

// listNames names the first few of the members ids, and counts the rest.
func listNames(members []admin.MemberStatus, ids []string) string {
	const maxNames = 4
	var names []string
	for _, m := range members {
		if len(names) < maxNames && slices.Contains(ids, m.ID) {
			names = append(names, m.Name)
		}
	}
	text := strings.Join(names, ", ")
	if more := len(ids) - len(names); more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// Problem returns the value of Status.Health if blobs cannot be pulled, or if that may be so and
// cannot be checked. Otherwise it returns "". c must have been written by Fill.
func (sum Summary) Problem(c admin.CopiesStatus) string {
	switch {
	case c.Lost+c.Unavailable > 0:
		return "some images cannot be pulled; flotilla broken lists them"
	case c.Unknown != "" && (sum.mayLackAllCopies || sum.Unproven > 0):
		return "some blobs may have no live copy: " + c.Unknown
	}
	return ""
}
