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
	runIDBytes     = 6
	runsHashBytes  = 8
)

// Runs says which of the images that a site serves have pods, and which blocked images have. Each list is sorted, and has
// the RunID of each image. It names no pod and counts none, so that sites with the same release have equal values.
type Runs struct {
	Ready []string `json:"ready,omitempty"` // all their containers are ready
	// Unready images have a container that is not ready, or a pod still has the image that they replace.
	Unready []string `json:"unready,omitempty"`
	Unknown []string `json:"unknown,omitempty"` // an agent does not tell whether they are ready
	Blocked []string `json:"blocked,omitempty"` // the blocked manifests, which may be platforms of what runs
	Omitted int      `json:"omitted,omitempty"` // how many more there are
	// IsPartial means that a machine is silent. Ready is empty then, and any other image may run.
	IsPartial bool `json:"partial,omitempty"`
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
