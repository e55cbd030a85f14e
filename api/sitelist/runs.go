package sitelist

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/opencontainers/go-digest"
)

const (
	maxRuns = 100
	// maxBlockedRuns is lower than maxRuns, because a centre stores the blocked images with the site's summary.
	maxBlockedRuns = 20
	maxRunCauses   = 8
	maxBlockedPods = 3
	runIDBytes     = 6
	runsHashBytes  = 8
)

// Runs says which of the images that a site serves have pods, and which blocked images have. Each list is sorted, and has
// the RunID of each image. It names no pod and counts none, so that sites with the same release have equal values.
type Runs struct {
	Ready []string `json:"ready,omitempty"` // all their containers are ready
	// Unready images have a container that is not ready, or a pod still has the image that they replace.
	Unready []string `json:"unready,omitempty"`
	Unknown []string `json:"unknown,omitempty"` // an agent does not tell whether they are ready, or they were imported
	Blocked []string `json:"blocked,omitempty"` // the blocked manifests, which may be platforms of what runs
	Omitted int      `json:"omitted,omitempty"` // how many more there are
	// IsPartial means that a machine is silent. Ready is empty then, and any other image may run.
	IsPartial bool `json:"partial,omitempty"`
}

// RunDetails names the machines and pods behind a site's Runs, for people. It is zero while all is in order.
type RunDetails struct {
	Silence     string     `json:"silence,omitempty"`     // why the Runs are partial
	Causes      []RunCause `json:"causes,omitempty"`      // of the first few images that are unready, unknown or imported
	BlockedPods []string   `json:"blockedPods,omitempty"` // the first few, such as "pod shop/till-1 on n1"
	// AwaitsAgents says that the site has restarted, and has yet to hear from its machines. The blocked images of its earlier
	// reports may still run.
	AwaitsAgents bool `json:"awaitsAgents,omitempty"`
}

// RunCause says why an image is unready or unknown.
type RunCause struct {
	ID         string `json:"id"` // see RunID
	Text       string `json:"text"`
	IsImported bool   `json:"imported,omitempty"` // a machine has imported it; if it is unknown, then only for that
}

// Trim returns the details within their limits, with each text as one short line.
func (d RunDetails) Trim() RunDetails {
	trimmed := RunDetails{Silence: trimMessage(d.Silence), AwaitsAgents: d.AwaitsAgents}
	for _, cause := range d.Causes {
		if isHex(cause.ID, runIDBytes) && len(trimmed.Causes) < maxRunCauses {
			cause.Text = trimMessage(cause.Text)
			trimmed.Causes = append(trimmed.Causes, cause)
		}
	}
	for _, pod := range d.BlockedPods[:min(len(d.BlockedPods), maxBlockedPods)] {
		trimmed.BlockedPods = append(trimmed.BlockedPods, trimMessage(pod))
	}
	return trimmed
}

// Equal reports whether two details say the same.
func (d RunDetails) Equal(other RunDetails) bool {
	hasSameLists := slices.Equal(d.Causes, other.Causes) && slices.Equal(d.BlockedPods, other.BlockedPods)
	return hasSameLists && d.Silence == other.Silence && d.AwaitsAgents == other.AwaitsAgents
}

// IsZero reports whether there are no details.
func (d RunDetails) IsZero() bool { return d.Equal(RunDetails{}) }

// FindCause returns the cause for a RunID, or the zero value.
func (d RunDetails) FindCause(id string) RunCause {
	for _, cause := range d.Causes {
		if cause.ID == id {
			return cause
		}
	}
	return RunCause{}
}

// RunID abbreviates a valid digest for Runs.
func RunID(d digest.Digest) string { return ReferrerID(d) }

// Limit returns r sorted and within the size that a report allows. Bad news is the last to go.
func (r Runs) Limit() Runs {
	room := maxRuns
	take := func(ids []string, limit int) []string {
		ids = slices.Compact(slices.Sorted(slices.Values(ids)))
		fitting := min(len(ids), limit, room)
		room -= fitting
		r.Omitted += len(ids) - fitting
		return ids[:fitting]
	}
	r.Blocked = take(r.Blocked, maxBlockedRuns)
	r.Unready = take(r.Unready, maxRuns)
	r.Ready = take(r.Ready, maxRuns)
	r.Unknown = take(r.Unknown, maxRuns)
	return r
}

// ComputeHash returns the value of Report.RunsHash.
func (r Runs) ComputeHash() string {
	sum := sha256.Sum256(fmt.Appendln(nil, r.Ready, r.Unready, r.Unknown, r.Blocked, r.Omitted, r.IsPartial))
	return hex.EncodeToString(sum[:runsHashBytes])
}

// hasMalformedRuns also compares the runs with their hash, by which a centre shares them between sites.
func (r Report) hasMalformedRuns() bool {
	if r.Runs == nil {
		return r.RunsHash != "" && !isHex(r.RunsHash, runsHashBytes)
	}

	ids := slices.Concat(r.Runs.Ready, r.Runs.Unready, r.Runs.Unknown, r.Runs.Blocked)
	if len(ids) > maxRuns || len(r.Runs.Blocked) > maxBlockedRuns || r.Runs.Omitted < 0 {
		return true
	}
	isInvalid := func(id string) bool { return !isHex(id, runIDBytes) }
	return slices.ContainsFunc(ids, isInvalid) || r.RunsHash != r.Runs.ComputeHash()
}
