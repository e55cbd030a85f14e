package state

import (
	"encoding/json"
	"fmt"
	"os"
	"testing"
)

// TestRecordLevels runs in a copy of a build, for record.sh. It prints the results of the levels that the build supports.
func TestRecordLevels(t *testing.T) {
	encoded, err := os.ReadFile(os.Getenv("FLOTILLA_LEVEL_LOGS"))
	if err != nil {
		t.Fatal(err)
	}
	var logs []levelLog
	if err := json.Unmarshal(encoded, &logs); err != nil {
		t.Fatal(err)
	}

	r := newReplica(t)
	for _, log := range logs {
		if log.Level <= FeatureLevel {
			fmt.Println("result:", replayLevelLog(t, r, log))
		}
	}
}
