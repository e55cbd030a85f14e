package admin

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Outage explains the members that are down as one cause, its effects and the next step. The texts begin in lower
// case, and have no full stop.
type Outage struct {
	IsQuorumLost bool
	IsCutOff     bool     // the quorum is lost, but the members that are down probably have one; see FindCutOff
	Cause        string   // such as "zone b is down"
	Detail       string   // the figures behind Cause, such as "2 of 4 members are down"
	Effects      []string // the warnings that follow from Cause, without those that only repeat it

	Restart OutageStep // how to end the outage if the members can return
	GiveUp  OutageStep // how to go on without them: a failover if the quorum is lost, and otherwise their removal
}

// OutageStep is one way to end an Outage.
type OutageStep struct {
	Text    string
	Command string // completes Text, if the step is a command that can be copied as it is
}

// String returns the step as one clause.
func (s OutageStep) String() string { return strings.TrimSpace(s.Text + " " + s.Command) }

// DescribeNextStep returns both ways to end the outage in one line.
func (o Outage) DescribeNextStep() string { return o.Restart.String() + "; " + o.GiveUp.String() }

// maxOutageNames limits the members or zones that one text of an Outage names.
const maxOutageNames = 4

// effectCodes are the codes of the warnings that members cause by being down.
var effectCodes = []string{
	"blobs-in-one-domain",
	"blobs-in-one-zone",
	"blobs-short",
	"blobs-unavailable",
	"blobs-uncounted",
	"isolated",
	"members-down",
	"pin-blobs-missing",
	"pin-members-down",
	"repair-blocked",
	"survival-goal",
}

// FindOutage returns the outage that s shows. isFound is false if all members are up.
func (s Status) FindOutage() (outage Outage, isFound bool) {
	var down, downVoters []string
	voters := 0
	for _, m := range s.Members {
		if m.isVoter() {
			voters++
		}
		if m.State == "up" {
			continue
		}

		down = append(down, m.Name)
		if m.isVoter() {
			downVoters = append(downVoters, m.Name)
		}
	}
	if len(down) == 0 {
		return Outage{}, false
	}

	quorum := voters/2 + 1
	votersUp := voters - len(downVoters)
	lostZones, areOthersUp := s.findLostZones()

	// The leader counts too, because gossip may take voters for down that Raft still reaches.
	if s.Leader == "" && voters > 0 && votersUp < quorum {
		outage = Outage{
			IsQuorumLost: true,
			Cause:        "quorum lost: the mesh is read-only",
			Detail:       describeQuorum(votersUp, voters),
			Restart:      OutageStep{Text: "start or reconnect " + describeChoice(quorum-votersUp, downVoters)},
			GiveUp:       OutageStep{Text: "if the voters that are down are lost permanently, fail over as flotilla recover --help describes"},
		}
		switch {
		case !s.isZoneUp(s.Node.Zone):
		case len(FindCutOff(s.Members)) > 0:
			outage.IsCutOff = true
			outage.Cause = "quorum lost: this zone is read-only"
			outage.Restart = OutageStep{Text: "this zone is probably cut off, and the others go on without it: restore its link"}
			outage.GiveUp = OutageStep{Text: "only if " + nameZones(lostZones) + " are really lost, see docs/guides/operate/failover.md"}
		case len(lostZones) > 0 && areOthersUp:
			outage.GiveUp = describeZoneFailover(lostZones, s.Node.Zone)
		}
	} else {
		outage = Outage{
			Cause:   listAll(down) + chooseForm(len(down), " is down", " are down"),
			Detail:  DescribeMembersDown(len(down), len(s.Members)),
			Restart: OutageStep{Text: "start or reconnect " + listAll(down)},
			GiveUp:  OutageStep{Text: "if a member will not return, remove it with flotilla remove"},
		}
		if len(lostZones) > 0 && areOthersUp {
			outage.Cause = nameZones(lostZones) + chooseForm(len(lostZones), " is down", " are down")
		}
	}

	for _, w := range s.Warnings {
		if outage.Covers(w) && !outage.isRepeatedBy(w) {
			outage.Effects = append(outage.Effects, w.Message)
		}
	}
	return outage, true
}

// FindCutOff returns the sorted names of the members of the zones that are down, if it is likelier that the other members
// are cut off from them: two or more whole zones are down, and the members that are down have a quorum. It reads only the
// Name, Zone, Role and State of members.
func FindCutOff(members []MemberStatus) (names []string) {
	lostZones, _ := Status{Members: members}.findLostZones()
	voters, votersDown := 0, 0
	for _, m := range members {
		if slices.Contains(lostZones, m.Zone) {
			names = append(names, m.Name)
		}
		if !m.isVoter() {
			continue
		}

		voters++
		if m.State != "up" {
			votersDown++
		}
	}

	if len(lostZones) < 2 || 2*votersDown <= voters {
		return nil
	}
	slices.Sort(names)
	return names
}

func (m MemberStatus) isVoter() bool { return m.Role == "leader" || m.Role == "voter" }

// Covers reports whether the texts of o already tell what w says, so that a display of o can omit w.
func (o Outage) Covers(w Warning) bool {
	return o.Cause != "" && (o.isRepeatedBy(w) || slices.Contains(effectCodes, w.Code))
}

// isRepeatedBy reports whether w only puts the cause of o in other words.
func (o Outage) isRepeatedBy(w Warning) bool {
	if o.IsQuorumLost {
		return slices.Contains([]string{"blobs-uncounted", "no-quorum", "pushes-failing", "survival-goal"}, w.Code)
	}
	return w.Code == "members-down"
}

// describeQuorum returns a text such as "1 of 3 voters is up, and 2 are needed".
func describeQuorum(up, voters int) string {
	if voters == 1 && up == 0 {
		return "the only voter is down"
	}
	return fmt.Sprintf("%d of %d voters %s up, and %d are needed", up, voters, chooseForm(up, "is", "are"), voters/2+1)
}

// DescribeMembersDown returns a text such as "2 of 4 members are down".
func DescribeMembersDown(down, members int) string {
	return fmt.Sprintf("%d of %d members %s down", down, members, chooseForm(down, "is", "are"))
}

// findLostZones returns the sorted zones in which no member is up. areOthersUp says that no other member is down.
func (s Status) findLostZones() (lost []string, areOthersUp bool) {
	affected := map[string]bool{}
	for _, m := range s.Members {
		if m.State != "up" {
			affected[m.Zone] = true
		}
	}

	lost = slices.DeleteFunc(slices.Sorted(maps.Keys(affected)), s.isZoneUp)
	return lost, len(lost) == len(affected)
}

// isZoneUp reports whether at least one member of zone is up.
func (s Status) isZoneUp(zone string) bool {
	return slices.ContainsFunc(s.Members, func(m MemberStatus) bool { return m.Zone == zone && m.State == "up" })
}

// describeZoneFailover advises a failover to the zone survivor. A zone that is only cut off looks the same from here,
// and would go on with its own copy of the registry, so the advice comes with its condition.
func describeZoneFailover(lost []string, survivor string) OutageStep {
	condition := chooseForm(len(lost), " is lost, make sure that it is switched off", " are lost, make sure that they are switched off")
	return OutageStep{Text: "if " + nameZones(lost) + condition + ", then run", Command: "flotilla failover --to " + survivor}
}

// describeChoice asks for any count of the names, as in "a1 or a2", or "2 of a1, a2 and a3".
func describeChoice(count int, names []string) string {
	last := len(names) - 1
	switch {
	case count == len(names):
		return listAll(names)
	case count == 1 && len(names) <= maxOutageNames:
		return strings.Join(names[:last], ", ") + " or " + names[last]
	}
	return fmt.Sprintf("%d of %s", count, listAll(names))
}

func nameZones(zones []string) string {
	return chooseForm(len(zones), "zone ", "zones ") + listAll(zones)
}

// listAll lists names as in "a, b and c", and abbreviates a long list.
func listAll(names []string) string {
	if len(names) < 2 || len(names) > maxOutageNames {
		return AbbreviateNames(names, maxOutageNames)
	}

	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

func chooseForm(count int, singular, plural string) string {
	if count == 1 {
		return singular
	}
	return plural
}
