package sitelist

import "fmt"

// MaxRunningProblems limits Report.RunningProblems.
const MaxRunningProblems = 5

// RunningSummary counts what the machines of a mesh's Kubernetes clusters run. It names nothing.
type RunningSummary struct {
	Images int `json:"images"`
	Held   int `json:"held"` // of Images, those that can start on another machine without any link
	// Machines includes those that should have an agent, but have not reported lately.
	Machines  int `json:"machines"`
	UsingMesh int `json:"usingMesh"`           // of Machines, those whose pulls are proven to reach the mesh
	Bypassing int `json:"bypassing,omitempty"` // of Machines, those whose pulls are known not to
	// Blocked counts the blocked images that run, or that ran on a machine when it fell silent. None of them is held.
	Blocked int `json:"blocked,omitempty"`
	// Pending counts the new images that are stored, and only await the pin that makes them held.
	Pending int `json:"pending,omitempty"`
}

// CountUnstored returns the number of running images that the mesh lacks, without the blocked ones.
func (s RunningSummary) CountUnstored() int { return max(0, s.Images-s.Held-s.Blocked-s.Pending) }

// String returns the summary as one line.
func (s RunningSummary) String() string {
	machines := fmt.Sprintf("%d of %d Kubernetes nodes pull through the mesh", s.UsingMesh, s.Machines)
	if s.Machines == 0 {
		machines = "no Kubernetes node has reported recently"
	}
	blocked := ""
	if s.Blocked > 0 {
		blocked = fmt.Sprintf(", %d blocked", s.Blocked)
	}
	return fmt.Sprintf("%d of %d running images are stored%s; %s", s.Held, s.Images, blocked, machines)
}

// HasSameProblems reports whether two summaries differ at most in images and machines that are in order.
func (s RunningSummary) HasSameProblems(other RunningSummary) bool {
	return s.Images-s.Held == other.Images-other.Held && s.Machines-s.UsingMesh == other.Machines-other.UsingMesh &&
		s.Bypassing == other.Bypassing && (s.Machines == 0) == (other.Machines == 0) &&
		s.Blocked == other.Blocked && s.Pending == other.Pending
}
