package datadir

import (
	"encoding/json"
	"os"
	"slices"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
)

// lastRunFile holds a lastRun. It is only a hint, which may be missing or damaged.
const lastRunFile = "last-run.json"

// lastRun lets a copy of the directory find its original.
type lastRun struct {
	PeerAddr      string         `json:"peerAddr"`                // IP address and port
	RecoveredFrom metadata.Epoch `json:"recoveredFrom,omitempty"` // the epoch that the latest recovery before the run had left
}

// SaveLastRun records that the node runs at peerAddr.
func (f *Dir) SaveLastRun(peerAddr string) error {
	run := lastRun{PeerAddr: peerAddr, RecoveredFrom: f.findLastRecoveredEpoch()}
	if run == f.readLastRun() {
		return nil
	}
	b, err := json.Marshal(run)
	if err != nil {
		return err
	}
	return durable.WriteFile(f.Path(lastRunFile), b)
}

// LoadLastRun returns where the node last ran, or "", and whether a recovery has continued with its log since. The
// metadata must be closed.
func (f *Dir) LoadLastRun() (peerAddr string, isRecovered bool) {
	run := f.readLastRun()
	if run.PeerAddr == "" {
		run.PeerAddr = f.readMemberAddress()
	}
	return run.PeerAddr, run.RecoveredFrom != f.findLastRecoveredEpoch()
}

func (f *Dir) readLastRun() (run lastRun) {
	b, _ := os.ReadFile(f.Path(lastRunFile))
	if json.Unmarshal(b, &run) != nil {
		return lastRun{}
	}
	return run
}

// readMemberAddress takes the address from the metadata, which is slower, for a directory of a release up to 0.6.0.
func (f *Dir) readMemberAddress() string {
	id := f.CurrentState().ID
	found, _ := metadata.Recover(metadata.RecoverConfig{Dir: f.Path(CatalogDir), ID: id, DryRun: true}) // the start reports damage
	for _, m := range slices.Concat(found.Kept, found.Buried) {
		if m.ID == id {
			return m.Address
		}
	}
	return ""
}

func (f *Dir) findLastRecoveredEpoch() metadata.Epoch {
	ends, _ := f.LoadRecoveries() // a damaged file must not prevent a start
	if len(ends) == 0 {
		return 0
	}
	return ends[len(ends)-1].Epoch
}
