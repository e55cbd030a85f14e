package admin

// RolloutPhase says how far one image has come at one site.
type RolloutPhase string

// The phases of a rollout.
const (
	PhaseServing     RolloutPhase = "serving"     // its last report proves it, even if the site is offline now
	PhaseStaged      RolloutPhase = "staged"      // it has the image, and switches at the end of its pause
	PhaseDownloading RolloutPhase = "downloading" // it has reported that it copies its current list
	PhaseWaiting     RolloutPhase = "waiting"     // for its window, its budget, a bundle, its enrolment or its next report
	PhaseUnreachable RolloutPhase = "unreachable" // its state is SiteOffline
	PhaseStuck       RolloutPhase = "stuck"       // it is failing, held or cloned, and needs an operator
)

// RolloutPhases returns all phases, from the best to the worst.
func RolloutPhases() []RolloutPhase {
	return []RolloutPhase{PhaseServing, PhaseStaged, PhaseDownloading, PhaseWaiting, PhaseUnreachable, PhaseStuck}
}

// Rollout is the progress of an image at the sites that are to get it. Its size does not grow with their number.
type Rollout struct {
	All RolloutGroup `json:"all"`
	// ByLabel has at most 24 groups. A key has all its values or none, and keys with few values come first.
	ByLabel []RolloutGroup `json:"byLabel,omitempty"`
	// OmittedKeys counts the keys of labels whose values do not fit into ByLabel.
	OmittedKeys int `json:"omittedKeys,omitempty"`
	// Stragglers has 20 of the sites that neither serve nor have staged the image, the worst phase first.
	Stragglers []Straggler `json:"stragglers,omitempty"`
	// Cost is what the image has taken on the links. A site reports it until it downloads another image of the repository.
	Cost LinkCost `json:"cost,omitzero"`
}

// RolloutGroup counts some sites by their phase.
type RolloutGroup struct {
	Label  string               `json:"label,omitempty"` // KEY=VALUE; empty for all sites
	Sites  int                  `json:"sites"`
	Phases map[RolloutPhase]int `json:"phases,omitempty"`
	// RunCounts counts the same sites again, by their pods.
	RunCounts
}

// Straggler is a site that a rollout waits for.
type Straggler struct {
	Name  string       `json:"name"`
	Phase RolloutPhase `json:"phase"`
	Why   string       `json:"why,omitempty"`
	// MissingBytes is the number of bytes that the image lacked at the site's last report; zero if that is not known.
	MissingBytes int64 `json:"missingBytes,omitempty"`
	// Platforms are those that the site copies; empty means all.
	Platforms []string `json:"platforms,omitempty"`
}
