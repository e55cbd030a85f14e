package state

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestSiteRecordsChangeOnlyAtTheirRevision(t *testing.T) {
	setSite := func(key string, revision uint64) *wire.Command {
		change := &wire.SiteChange{Key: key, Value: []byte("v"), Revision: &revision}
		return command(0, &wire.Sites{Changes: []*wire.SiteChange{change}})
	}
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelZones)), setSite("a", 0))
	revision := r.Applied()

	for _, row := range []struct {
		name     string
		key      string
		revision uint64
		want     *oci.Error
	}{
		{"the creation of a record that exists", "a", 0, oci.ErrConflict},
		{"a change at an earlier revision", "a", revision - 1, oci.ErrConflict},
		{"a change of a record that is gone", "b", revision, oci.ErrConflict},
		{"a change at the current revision", "a", revision, nil},
		{"a change at a later revision", "a", revision + 100, oci.ErrConflict},
	} {
		got := r.do(setSite(row.key, row.revision))[0]
		sameError(t, row.name, got.Err, row.want)
	}
}
