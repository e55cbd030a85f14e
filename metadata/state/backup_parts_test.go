package state

import (
	"bytes"
	"strings"
	"testing"
)

func TestBackupPartsAreSingleRecordsWithTagsLast(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelHistory)))
	r.must(command(1, imageOf("a", "m", []string{"x"})), command(2, imageOf("a", "n", []string{"y"})))

	var got []string
	err := VisitBackupParts(bytes.NewReader(r.stream()), func(_ string, part BackupRepository) {
		for range part.Manifests {
			got = append(got, "manifest")
		}
		for tag := range part.Tags {
			got = append(got, tag)
		}
	})

	const want = "manifest manifest x y"
	if err != nil || strings.Join(got, " ") != want || kindLink > kindManifest {
		t.Errorf("the parts are %v, %v; want %s, after any blobs", got, err, want)
	}
}
