package sitelist

import "fmt"

// DeltaStage is what a download waits for while its layer comes as a delta.
type DeltaStage string

// The stages of a delta.
const (
	DeltaQueued     DeltaStage = "queued"     // other deltas come first, or the sender is still fetching the layer
	DeltaComputing  DeltaStage = "computing"  // at the sender
	DeltaRebuilding DeltaStage = "rebuilding" // at the receiver
)

// DeltaProgress says how far a delta has come. The zero value stands for no delta.
type DeltaProgress struct {
	Stage   DeltaStage `json:"stage"`
	Percent int        `json:"percent,omitempty"` // of the stage; 0 also if the sender does not tell
}

// String words the progress for all commands and pages. It returns "" for no delta, and for a stage of a later version.
func (p DeltaProgress) String() string {
	var text string
	switch p.Stage {
	case DeltaQueued:
		return "delta queued"
	case DeltaComputing:
		text = "computing the delta"
	case DeltaRebuilding:
		text = "rebuilding from the delta"
	default:
		return ""
	}
	if p.Percent == 0 {
		return text
	}
	return fmt.Sprintf("%s, %d %%", text, p.Percent)
}

func (p DeltaProgress) isMalformed() bool {
	return !isID(string(p.Stage)) || p.Percent < 0 || p.Percent > 100
}
