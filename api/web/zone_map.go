package web

import (
	"cmp"
	"maps"
	"slices"
)

// These constants limit the size of the zone map.
const (
	maxDrawnZones  = 9 // a mesh with more zones is shown as a list
	maxListedLinks = 5 // rows in each list of links below the map
)

// Traffic is the data sent from one zone to another since the receiving nodes started.
type Traffic struct {
	From, To     string
	Bytes, Saved int64 // bytes sent, and bytes that delta transfers avoided sending
	Rate         int64 // current transfer rate in bytes per second

	Whole int    // layers that were sent whole although a delta transfer was wanted
	Why   string // the reasons for the layers counted in Whole
}

// Map arranges the zones around a hub, which is the zone with the most traffic.
type Map struct {
	Hub    Zone
	Others []Zone    // all zones except the hub, sorted by name
	Cross  []Traffic // links that do not involve the hub, busiest first
	Whole  []Traffic // links with layers that were sent whole, most layers first
}

// Zone is one zone on the map, with its traffic to and from the hub.
type Zone struct {
	Name     string
	Members  []Member
	Disk     int64 // total size in bytes of the disks that members reported
	Used     int   // percentage of Disk in use
	Left     bool  // the zone is drawn to the left of the hub
	To, From Traffic
}

// Away describes since when the zone is unreachable. It returns "" if any of its nodes is up.
func (z Zone) Away() string {
	if slices.ContainsFunc(z.Members, func(m Member) bool { return m.Up }) {
		return ""
	}
	return z.Members[0].State
}

// Rows returns the number of rows needed to draw the zones beside the hub, or 0 if there are too
// many zones to draw.
func (m Map) Rows() int {
	if len(m.Others) >= maxDrawnZones {
		return 0
	}
	return (len(m.Others) + 1) / 2
}

// Map returns the zone map, or nil if the mesh has a single zone.
func (m Mesh) Map() *Map {
	zones := map[string]*Zone{}
	for _, one := range m.Members {
		z := zones[one.Zone]
		if z == nil {
			z = &Zone{Name: one.Zone}
			zones[one.Zone] = z
		}
		z.Members = append(z.Members, one)
	}
	if len(zones) < 2 {
		return nil
	}
	for _, z := range zones {
		z.sumDiskUsage()
	}
	links, exchanged := m.trafficByLink(zones)
	names := slices.SortedFunc(maps.Keys(zones), func(a, b string) int {
		return cmp.Or(cmp.Compare(exchanged[b], exchanged[a]), cmp.Compare(len(zones[b].Members), len(zones[a].Members)), cmp.Compare(a, b))
	})
	drawn := &Map{Hub: *zones[names[0]]}
	slices.Sort(names[1:])
	for i, name := range names[1:] {
		z := *zones[name]
		z.Left = i%2 == 0 && len(names) > 2
		z.To, z.From = links[[2]string{name, names[0]}], links[[2]string{names[0], name}]
		drawn.Others = append(drawn.Others, z)
	}
	for between, link := range links {
		if between[0] != names[0] && between[1] != names[0] {
			drawn.Cross = append(drawn.Cross, link)
		}
		if link.Whole > 0 {
			drawn.Whole = append(drawn.Whole, link)
		}
	}
	slices.SortFunc(drawn.Cross, func(a, b Traffic) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
	drawn.Cross = drawn.Cross[:min(len(drawn.Cross), maxListedLinks)]
	slices.SortFunc(drawn.Whole, func(a, b Traffic) int {
		return cmp.Or(cmp.Compare(b.Whole, a.Whole), cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To))
	})
	drawn.Whole = drawn.Whole[:min(len(drawn.Whole), maxListedLinks)]
	return drawn
}

// Outside returns the total traffic from upstreams to all zones.
func (m Mesh) Outside() (sum Traffic) {
	for _, t := range m.Traffic {
		if t.From == "outside" {
			sum.Bytes += t.Bytes
			sum.Saved += t.Saved
		}
	}
	return sum
}

// WholeFromOutside returns the traffic of the first few zones that received whole layers instead of
// deltas from an upstream mesh.
func (m Mesh) WholeFromOutside() (ways []Traffic) {
	for _, t := range m.Traffic {
		if t.From == "outside" && t.Whole > 0 && len(ways) < maxListedLinks {
			ways = append(ways, t)
		}
	}
	return ways
}

func (z *Zone) sumDiskUsage() {
	used := 0.
	for _, m := range z.Members {
		z.Disk += m.Disk
		used += float64(m.Disk) * float64(m.Used)
	}
	if z.Disk > 0 {
		z.Used = int(used / float64(z.Disk))
	}
}

// trafficByLink returns the traffic between known zones, keyed by source and destination, and the
// total bytes that each zone sent and received.
func (m Mesh) trafficByLink(zones map[string]*Zone) (links map[[2]string]Traffic, exchanged map[string]int64) {
	links = map[[2]string]Traffic{}
	exchanged = map[string]int64{}
	for _, t := range m.Traffic {
		if zones[t.From] != nil && zones[t.To] != nil && t.From != t.To {
			links[[2]string{t.From, t.To}] = t
			exchanged[t.From] += t.Bytes
			exchanged[t.To] += t.Bytes
		}
	}
	for _, t := range m.Transfers {
		if zones[t.FromZone] != nil && zones[t.ToZone] != nil && t.FromZone != t.ToZone {
			between := [2]string{t.FromZone, t.ToZone}
			link := links[between]
			link.From = t.FromZone
			link.To = t.ToZone
			link.Rate += t.Rate
			links[between] = link
		}
	}
	return links, exchanged
}
