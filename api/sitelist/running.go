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
}

// String returns the summary as one line.
func (s RunningSummary) String() string {
	machines := fmt.Sprintf("%d of %d machines use the mesh", s.UsingMesh, s.Machines)
	if s.Machines == 0 {
		machines = "no machine has reported lately"
	}
	return fmt.Sprintf("%d of %d running images are stored; %s", s.Held, s.Images, machines)
}

// HasSameProblems reports whether two summaries differ at most in images and machines that are in order.
func (s RunningSummary) HasSameProblems(other RunningSummary) bool {
	return s.Images-s.Held == other.Images-other.Held && s.Machines-s.UsingMesh == other.Machines-other.UsingMesh &&
		s.Bypassing == other.Bypassing && (s.Machines == 0) == (other.Machines == 0)
}
