package admin

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

// RunState says whether an image or a release runs at a site.
type RunState string

// The values of RunState.
const (
	RunReady   RunState = "running" // the site serves it, and all its containers are ready
	RunUnready RunState = "unready" // a container is not ready, or a pod still has the image that it replaces
	RunAbsent  RunState = "absent"  // the site serves it, and no pod that is meant to stay ready has it
	RunUnknown RunState = "unknown" // the site is silent, reports no pods, or does not serve it
)

// RunCounts counts sites by their RunState.
type RunCounts struct {
	Running        int `json:"running"`
	Unready        int `json:"unready"`
	NotRunning     int `json:"notRunning"`
	RunningUnknown int `json:"runningUnknown"`
}

// CountSite adds one site.
func (c *RunCounts) CountSite(state RunState) {
	switch state {
	case RunReady:
		c.Running++
	case RunUnready:
		c.Unready++
	case RunAbsent:
		c.NotRunning++
	default:
		c.RunningUnknown++
	}
}

// HasPods reports whether any site is known to have a pod. If none is, as for a chart or a fleet without agents, the counts
// are not worth showing.
func (c RunCounts) HasPods() bool { return c.Running+c.Unready > 0 }

// DescribeRuns returns a text such as "running at 3 sites, not ready at 1".
func (c RunCounts) DescribeRuns() string {
	parts := []string{"running at " + Pluralize(c.Running, "site", "sites")}
	if c.Unready > 0 {
		parts = append(parts, fmt.Sprint("not ready at ", c.Unready))
	}
	if c.NotRunning > 0 {
		parts = append(parts, fmt.Sprint("no pod at ", c.NotRunning))
	}
	if c.RunningUnknown > 0 {
		parts = append(parts, fmt.Sprint("unknown at ", c.RunningUnknown))
	}
	return strings.Join(parts, ", ")
}

// SiteRun says why a site that serves an image is not known to run it.
type SiteRun struct {
	Name  string   `json:"name"`
	State RunState `json:"state"`
	Why   string   `json:"why"`
}

// BlockRuns says where a blocked image still runs.
type BlockRuns struct {
	Checked bool      `json:"checked"` // if false, the other fields rule nothing out
	Sites   SiteCount `json:"sites,omitzero"`
	Unknown int       `json:"unknown,omitempty"` // other sites, for which that cannot be ruled out
	// Here says that machines of this mesh's own clusters run it, and Machines names the first few.
	Here     bool     `json:"here,omitempty"`
	Machines []string `json:"machines,omitempty"`
	Pods     []string `json:"pods,omitempty"` // see RunningImageStatus.Pods
	// UnknownHere says that a machine of this mesh's own clusters may run it: it is silent, or runs an imported image
	// of that repository.
	UnknownHere bool `json:"unknownHere,omitempty"`
}

// String returns a text such as "2 sites, unknown at 1 site", or "-".
func (r BlockRuns) String() string {
	if !r.Checked {
		return "unknown"
	}
	var parts []string
	if r.Here {
		parts = append(parts, "this mesh")
	} else if r.UnknownHere {
		parts = append(parts, "unknown in this mesh")
	}
	if r.Sites.Count > 0 {
		parts = append(parts, Pluralize(r.Sites.Count, "site", "sites"))
	}
	if r.Unknown > 0 {
		parts = append(parts, "unknown at "+Pluralize(r.Unknown, "site", "sites"))
	}
	if len(parts) == 0 {
		return "-"
	}
	return strings.Join(parts, ", ")
}

// ExplainUnknownRuns says why BlockRuns counts sites as unknown. It returns "" if no block has such a site.
func (l BlockList) ExplainUnknownRuns() string {
	if !slices.ContainsFunc(l.Blocks, func(b Block) bool { return b.RunningAt.Unknown > 0 }) {
		return ""
	}
	return "A site is unknown if it has no mirror agent, or no complete and current report of its pods."
}

// SiteRunningBlocked is a site whose last report shows a blocked image on its machines.
type SiteRunningBlocked struct {
	Name     string    `json:"name"`
	State    string    `json:"state"`
	Reported time.Time `json:"reported"`
	// Blocks has the digests of the centre's blocks. It is empty if only the site has the block.
	Blocks []digest.Digest `json:"blocks,omitempty"`
	Pods   []string        `json:"pods,omitempty"` // the first few; see RunningImageStatus.Pods
}

// DescribeImages returns the short digests of the blocks, and the pods that have them.
func (s SiteRunningBlocked) DescribeImages() string {
	if len(s.Blocks) == 0 {
		return "an image that the site blocks" + DescribePods(s.Pods) + "; flotilla machines there names it"
	}
	var names []string
	for _, d := range s.Blocks {
		names = append(names, ShortDigest(d))
	}
	return strings.Join(names, ", ") + DescribePods(s.Pods)
}

// DescribePods returns a text such as " in pod shop/till-1 on n1", to follow the name of an image. It is empty without pods.
func DescribePods(pods []string) string {
	if len(pods) == 0 {
		return ""
	}
	return " in " + strings.Join(pods, ", ")
}
