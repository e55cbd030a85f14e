package node

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// votesOf counts the voters and their zones.
func votesOf(members []MemberStatus) VotesStatus {
	var v VotesStatus
	up := map[string]int{} // voters, by zone
	zones := map[string]bool{}
	for _, m := range members {
		zones[m.Zone] = true
		if !votes(m) {
			continue
		}
		v.Voters++
		up[m.Zone] += 0 // a zone with votes, also where none is up
		if m.State == "up" {
			up[m.Zone]++
		} else {
			v.Down++
		}
	}
	if v.Voters == 0 {
		return v
	}
	v.Spare = v.Voters - v.Down - (v.Voters/2 + 1)
	for _, zone := range slices.Sorted(maps.Keys(up)) {
		if v.Spare >= 0 && up[zone] > v.Spare {
			v.NeededZones = append(v.NeededZones, zone)
		}
	}
	v.Summary = fmt.Sprint(v.Voters)
	if v.Down > 0 {
		v.Summary += fmt.Sprintf(" (%d down)", v.Down)
	}
	if len(zones) > 1 {
		v.Summary += ", " + places(slices.Sorted(maps.Keys(up)), v.Voters)
	}
	v.Summary += ": " + quorumOutlook(v, len(zones))
	return v
}

func votes(m MemberStatus) bool { return m.Role == "leader" || m.Role == "voter" }

func places(zones []string, voters int) string {
	switch {
	case len(zones) > 1:
		return "in zones " + enumerate(zones, "and")
	case voters > 1:
		return "all in zone " + zones[0]
	}
	return "in zone " + zones[0]
}

// quorumOutlook says which failures pushes survive, in a mesh with so many zones.
func quorumOutlook(v VotesStatus, zones int) string {
	switch {
	case v.Spare < 0 && v.Voters == 1:
		return "pushes are refused until it is back"
	case v.Spare < -1:
		return fmt.Sprintf("pushes are refused until %d of them are back", -v.Spare)
	case v.Spare < 0:
		return "pushes are refused until one of them is back"
	case v.Voters == 1:
		return "pushes stop if it is lost"
	case v.Spare == 0 && v.Down > 0:
		return "pushes stop if one more is lost"
	case v.Spare == 0:
		return "pushes stop if one of them is lost"
	}
	more := ""
	if v.Down > 0 {
		more = " more"
	}
	s := fmt.Sprintf("pushes go on if any one%s is lost", more)
	if v.Spare > 1 {
		s = fmt.Sprintf("pushes go on if any %d%s are lost", v.Spare, more)
	}
	switch {
	case zones == 1:
		return s
	case len(v.NeededZones) > 0:
		return s + ", but not without zone " + enumerate(v.NeededZones, "or")
	}
	return s + ", or any one zone"
}

// enumerate writes names as a sentence does.
func enumerate(names []string, word string) string {
	last := len(names) - 1
	if last < 1 {
		return strings.Join(names, "")
	}
	return strings.Join(names[:last], ", ") + " " + word + " " + names[last]
}

// betterVotes warns where the next failure would stop pushes although other members that are
// up could vote.
func betterVotes(s Status) []string {
	var free, barred, owners int // members without a vote; those that run with --voter=false; those with a weight that may vote
	up := s.Votes.Voters - s.Votes.Down
	zones := map[string]bool{} // that could have a vote
	for _, m := range s.Members {
		may := !m.NoVote || votes(m)
		if m.Standing == "draining" {
			continue
		}
		if may && m.Weight > 0 {
			owners++
		}
		if m.State != "up" {
			continue
		}
		if may {
			zones[m.Zone] = true
		}
		switch {
		case votes(m):
		case m.NoVote:
			barred++
		default:
			free++
		}
	}
	switch {
	case s.Votes.Voters == 0 || s.Votes.Spare < 0 || up+free+barred < 3: // two votes are no better than one
		return nil
	case s.Votes.Spare == 0 && free+barred > 0:
		which := "a voter"
		if s.Votes.Down > 0 {
			which = "one more voter"
		}
		return []string{fmt.Sprintf("pushes stop if %s is lost, although %d more members could vote: %s", which, free+barred, giveVotes(up, free, owners))}
	case len(s.Votes.NeededZones) > 0 && len(zones) > 2:
		return []string{fmt.Sprintf("the loss of zone %s stops pushes, although members in %d zones could vote: votes are spread over zones once three of them have about as many nodes",
			enumerate(s.Votes.NeededZones, "or"), len(zones))}
	}
	return nil
}

// giveVotes says how more members become voters, where so many voters are up and so many
// others may vote.
func giveVotes(up, free, owners int) string {
	switch {
	case free > 0 && owners == 1:
		return "start a second one with a --weight above 0"
	case up+free < 3 || free == 0:
		return fmt.Sprintf("start %d of them without --voter=false", max(1, 3-up-free))
	}
	return "they become voters once they have caught up; if this lasts, see the leader's log"
}
