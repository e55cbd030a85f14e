package metadata

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// A marker's copy stands in for a lost file, but not for one that an earlier release has deleted after its work.
func TestMarkerCopyWithoutFile(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		_, n, _ := newStoppedMesh(t)
		applied, _, err := state.Examine(filepath.Join(n.dir, "state"))
		must(t, err)
		earlier := state.Position{Term: applied.Term, Index: applied.Index - 1}
		for name, row := range map[string]struct {
			marker    resyncMarker
			isPending bool
		}{
			"scheduled":                      {resyncMarker{Floor: applied}, true},
			"scheduled for a diverged state": {resyncMarker{Floor: state.Position{Term: applied.Term}}, true},
			"half fetched":                   {resyncMarker{Floor: state.Position{Term: applied.Term + 1}, Emptied: true}, true},
			"run by an earlier release":      {resyncMarker{Floor: earlier}, false},
			"finished by an earlier release": {resyncMarker{Floor: earlier, Emptied: true}, false},
		} {
			must(t, row.marker.write(n.dir))
			must(t, removeAll(n.dir, resyncFile))
			if got, err := readResyncMarker(n.dir); err != nil || (got != nil) != row.isPending {
				t.Errorf("%s: %+v, %v", name, got, err)
			}
		}

		copyPath := filepath.Join(n.dir, recoveringFile+".copy")
		var saved []byte
		_, recoverErr := Recover(RecoverConfig{Dir: n.dir, ID: n.id, onStep: func(step string) {
			if step != "decided" {
				return
			}
			saved, err = os.ReadFile(copyPath)
			must(t, err)
			must(t, removeAll(n.dir, recoveringFile))
			if checkNoPendingRecovery(n.dir) == nil {
				t.Error("a half-recovered node may start")
			}
		}})
		must(t, recoverErr)
		must(t, os.WriteFile(copyPath, saved, 0o600))
		must(t, checkNoPendingRecovery(n.dir))
	})
}
