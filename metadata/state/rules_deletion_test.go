package state

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// TestDeletionRules changes one thing of a valid deletion, or of the state that it was planned for.
func TestDeletionRules(t *testing.T) {
	tag := func(name, manifest string) *wire.TagState {
		return &wire.TagState{Tag: name, Digest: sha(manifest), Set: epoch}
	}
	indexOf := func(name string, tags ...string) *wire.Manifest {
		index := imageOf("a", name, tags)
		index.Children = []string{sha("child")}
		return index
	}
	r := newReplica(t)
	for _, row := range []struct {
		name      string
		meanwhile any
		change    func(*wire.Deletion, *wire.RepoDeletion)
		want      *oci.Error
	}{
		{"as planned", nil, nil, nil},
		{"a push elsewhere", imageOf("c", "index", []string{"v2"}), nil, nil},
		{"a moved tag", imageOf("a", "new", []string{"pr"}), nil, oci.ErrConflict},
		{"a moved tag in the last repository", imageOf("b", "new", []string{"v1"}), nil, oci.ErrConflict},
		{"a kept tag is gone", untagged("a", "newest"), nil, oci.ErrConflict},
		{"a new tag on a manifest", retagged("a", "child", "amd64"), nil, oci.ErrConflict},
		{"a new tag after a deleted one", retagged("a", "index", "v2"), nil, oci.ErrConflict},
		{"a new index", indexOf("other"), nil, oci.ErrConflict},
		{"a manifest is gone", dropped("a", "child"), nil, oci.ErrConflict},
		{"a new setting", &wire.Settings{Changes: []*wire.Setting{{Key: "k", Value: []byte("v")}}}, nil, oci.ErrConflict},
		{"a tag of another time", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) { a.Tags[0].Set-- }, oci.ErrConflict},
		{"an image with a later tag", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) { a.Tags[0].ImageSet = epoch - 1 }, oci.ErrConflict},
		{"nothing", nil, func(op *wire.Deletion, _ *wire.RepoDeletion) { op.Repos = nil }, oci.ErrDenied},
		{"a repository twice", nil, func(op *wire.Deletion, a *wire.RepoDeletion) { op.Repos[1] = a }, oci.ErrDenied},
		{"no repository", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) { a.Repo = "" }, oci.ErrNameInvalid},
		{"a tag twice", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) { a.Tags[1] = a.Tags[0] }, oci.ErrTagInvalid},
		{"a tag that is also kept", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) { a.Kept = a.Tags }, oci.ErrTagInvalid},
		{"a tag without a digest", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) { a.Tags[0].Digest = "" }, oci.ErrDigestInvalid},
		{"a manifest twice", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) { a.Manifests[1] = a.Manifests[0] }, oci.ErrDigestInvalid},
		{"too much", nil, func(_ *wire.Deletion, a *wire.RepoDeletion) {
			for i := range MaxDeletedAtOnce {
				a.Tags = append(a.Tags, tag(fmt.Sprint(i), "index"))
			}
		}, oci.ErrDenied},
	} {
		t.Run(row.name, func(t *testing.T) {
			before := []any{
				founderOfLevel(LevelZones), imageOf("a", "child", nil), indexOf("index", "v1"), imageOf("a", "m", []string{"pr"}),
				imageOf("a", "n", []string{"newest"}), imageOf("b", "m", []string{"v1"}),
			}
			if row.meanwhile != nil {
				before = append(before, row.meanwhile)
			}
			a := &wire.RepoDeletion{
				Repo: "a", Tags: []*wire.TagState{tag("pr", "m"), tag("v1", "index")}, Kept: []*wire.TagState{tag("newest", "n")},
				Manifests: []string{sha("index"), sha("child")},
			}
			op := &wire.Deletion{Settings: &wire.SettingsMark{}, Repos: []*wire.RepoDeletion{a, {Repo: "b", Tags: []*wire.TagState{tag("v1", "m")}}}}
			if row.change != nil {
				row.change(op, a)
			}
			r.check(t, before, op, row.want, 0)
		})
	}
	if got := Needs(command(0, &wire.Deletion{})); got != LevelZones {
		t.Errorf("a deletion needs level %d", got)
	}
}

func TestBackupHasTheTimesOfTags(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, imageOf("a", "m", []string{"old"})), command(0, founderOfLevel(LevelHistory)), command(1, imageOf("a", "n", []string{"new"})))
	backup, err := readBackupRepository(bytes.NewReader(r.stream()), "a")
	if want := map[string]int64{"old": 0, "new": epoch + int64(time.Minute)}; err != nil || !maps.Equal(backup.TagTimes, want) {
		t.Errorf("got %v, %v; want %v", backup.TagTimes, err, want)
	}
}

func readBackupRepository(stream io.Reader, repo string) (BackupRepository, error) {
	found := newBackupRepository()
	if err := VisitBackupRepositories(stream, func(name string) bool { return name == repo }, func(_ string, r BackupRepository) { found = r }); err != nil {
		return BackupRepository{}, err
	}
	return found, nil
}
