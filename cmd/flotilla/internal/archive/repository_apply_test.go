package archive

import (
	"context"
	"net/http"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

// taggingMesh records the manifests that it is sent, and answers with err.
type taggingMesh struct {
	Mesh
	err  error
	sent []client.RestoredManifest
}

func (m *taggingMesh) RestoreManifest(_ context.Context, repo string, manifest client.RestoredManifest) error {
	if repo == "app" {
		m.sent = append(m.sent, manifest)
	}
	return m.err
}

func TestRestoreMovesOnlyTheTagsOfItsPlan(t *testing.T) {
	d := digest.FromString("image")
	refuse := func(status int) error { return &client.Error{StatusCode: status, Message: "refused"} }
	for _, row := range []struct {
		planned, want     TagAction
		lacksImage        bool
		answer            error
		wantSent, wantErr bool
	}{
		{planned: TagCreate, want: TagCreate, wantSent: true},
		{planned: TagMove, want: TagMove, wantSent: true},
		{planned: TagUnchanged, want: TagUnchanged},
		{planned: TagKeep, lacksImage: true, want: TagKeep},
		{planned: TagImmutable, lacksImage: true, want: TagImmutable},
		{planned: TagMove, lacksImage: true, want: TagSkip},
		{planned: TagCreate, answer: refuse(http.StatusConflict), want: TagKeep, wantSent: true},
		{planned: TagCreate, answer: refuse(http.StatusForbidden), want: TagRefused, wantSent: true},
		{planned: TagCreate, answer: errInjected, want: TagCreate, wantSent: true, wantErr: true},
	} {
		mesh := &taggingMesh{err: row.answer}
		r := RepositoryRestore{Repository: "app", mesh: mesh, isRestored: map[digest.Digest]bool{d: !row.lacksImage}}
		r.backup.Manifests = map[digest.Digest]state.BackupManifest{d: {Body: []byte("{}")}}
		r.backup.TagTimes = map[string]int64{"v1": int64(time.Hour)}
		tag := TagRestore{Tag: "v1", Action: row.planned, Digest: d}

		err := r.restoreTag(t.Context(), &tag)

		var wantSent []client.RestoredManifest
		if row.wantSent {
			wantSent = append(wantSent, client.RestoredManifest{Digest: d, Body: []byte("{}"), Tag: "v1", Overwrite: row.planned == TagMove, TagSet: time.Unix(3600, 0)})
		}
		if tag.Action != row.want || (err != nil) != row.wantErr || !reflect.DeepEqual(mesh.sent, wantSent) {
			t.Errorf("the tag ends as %q, %v, after sending %+v; want %+v", tag.Action, err, mesh.sent, row)
		}
		if hasFailed := slices.Equal(r.Failed, []admin.MissingBlob{{Digest: d, Reason: "refused"}}); hasFailed != (row.want == TagRefused) {
			t.Errorf("a tag that ends as %q has the failures %+v, want only a refusal among them", tag.Action, r.Failed)
		}
	}
}
