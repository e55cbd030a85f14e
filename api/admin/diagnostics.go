package admin

import "time"

// ProbePath is the route that shows a client what a proxy does to requests and responses. It needs no login,
// and is below /v2/, where a proxy treats it like a pull. Its response is a Probe. It supports ranges, and has
// the headers Docker-Content-Digest, as a blob does, and Location, which names the route as that of an upload would.
const ProbePath = "/v2/_flotilla/mesh/probe"

// Probe describes a request for ProbePath as the node has received it.
type Probe struct {
	HasAuthorization bool `json:"hasAuthorization"` // the header Authorization arrived, whatever its value
}

// MaxCPUProfile is the longest time for which POST /flotilla/v1/diagnostics profiles the CPU.
const MaxCPUProfile = time.Minute

// DiagnosticsSummaryFile is the last entry of the archive from POST /flotilla/v1/diagnostics.
const DiagnosticsSummaryFile = "summary.json"

// DiagnosticsSummary is the content of DiagnosticsSummaryFile.
type DiagnosticsSummary struct {
	Created time.Time        `json:"created"`
	Nodes   []string         `json:"nodes"` // names of the nodes that answered
	Missing []DiagnosticsGap `json:"missing,omitempty"`
}

// DiagnosticsGap is something that an archive of diagnostics lacks.
type DiagnosticsGap struct {
	Node   string `json:"node"`
	File   string `json:"file,omitempty"` // empty if all files of the node are missing
	Reason string `json:"reason"`
}

// PushCheckSuffix follows /v2/NAME in the route that tells what would refuse a new image there. The route needs
// the right to push, and takes the optional parameter tag. Its response is a PushCheck.
const PushCheckSuffix = "/_flotilla/push/check"

// PushCheck lists the conditions that can refuse a push, apart from the sender's rights and the image itself.
type PushCheck struct {
	Unavailable string      `json:"unavailable,omitempty"` // why the node takes no pushes now
	IsImmutable bool        `json:"immutable"`             // the tag exists, and cannot be moved
	Needs       []string    `json:"needs,omitempty"`       // the signatures and attestations that the tag needs, in words
	Quota       *QuotaUsage `json:"quota,omitempty"`       // the repository's quota with the least room
}
