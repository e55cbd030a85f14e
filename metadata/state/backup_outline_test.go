package state

import (
	"bytes"
	"reflect"
	"testing"
)

func TestBackupOutlineLacksOnlyBodiesAndTimes(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelHistory)), command(1, imageOf("a", "n", []string{"new"})))
	want, err := readBackupRepository(bytes.NewReader(r.stream()), "a")
	if err != nil || len(want.Manifests) != 1 {
		t.Fatalf("the backup has %d manifests, %v; want one", len(want.Manifests), err)
	}
	clear(want.TagTimes)
	for d, m := range want.Manifests {
		if len(m.Body) == 0 {
			t.Fatalf("the manifest %s has no body to omit", d)
		}
		m.Body = []byte{}
		want.Manifests[d] = m
	}

	var got BackupRepository
	err = VisitBackupOutlines(bytes.NewReader(r.stream()), func(_ string, r BackupRepository) { got = r })

	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("the outline is %+v, %v; want %+v", got, err, want)
	}
}
