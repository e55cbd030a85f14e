package admin

import "slices"

// MaxBrokenLinks limits Status.BrokenLinks.
const MaxBrokenLinks = 256

// BrokenLink is a pair of members that are up, of which From cannot connect to the peer port of To.
type BrokenLink struct {
	From NodeName `json:"from"`
	To   NodeName `json:"to"`
}

// Survival lists the losses after which every remaining member that is up still accepts pushes. Each
// entry is one loss, in addition to the members that are down now. A loss that is not listed stops
// pushes, or may do so.
type Survival struct {
	AnyNodes int      `json:"anyNodes"`          // so many members, whichever they are, may be lost at once
	Nodes    []string `json:"nodes,omitempty"`   // names of members
	Zones    []string `json:"zones,omitempty"`   // names of zones
	Domains  []string `json:"domains,omitempty"` // failure domains, as ZONE/DOMAIN
}

// SurvivesZone reports whether pushes go on after the loss of the zone.
func (v VotesStatus) SurvivesZone(zone string) bool { return slices.Contains(v.Survives.Zones, zone) }

// Drain is the response of PUT /flotilla/v1/members/NODE/drain.
type Drain struct {
	// VotesAfter, in a dry run, is Status.Votes as it will be once all draining members have left.
	VotesAfter VotesStatus `json:"votesAfter,omitzero"`
}
