package state

import (
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestTagMovesOnlyFromTheExpectedImage(t *testing.T) {
	r := newReplica(t)
	for name, row := range map[string]struct {
		current, expected string
		isImmutable       bool
		want              *oci.Error
	}{
		"unconditional":           {"old", "", false, nil},
		"as expected":             {"old", sha("old"), false, nil},
		"moved meanwhile":         {"other", sha("old"), false, oci.ErrConflict},
		"immutable":               {"old", "", true, oci.ErrDenied},
		"immutable and unchanged": {"new", "", true, nil},
	} {
		push := imageOf("a", "new", []string{"v1"})
		push.MovesFrom = row.expected
		if row.isImmutable {
			push.ImmutableTags = push.Tags
		}
		set := retagged("a", "new", "first", "v1")
		set.Targets[1].MovesFrom = row.expected
		set.Targets[1].Immutable = row.isImmutable
		promote := promoted("new")
		promote.Manifests[0].Tags[0].Immutable = row.isImmutable
		if row.expected != "" {
			promote.Manifests[0].Tags[0].Replaces = &row.expected
		}
		for way, cmd := range map[string]*wire.Command{"push": command(1, push), "set": command(1, set), "promote": command(1, promote)} {
			r.wipe()
			r.must(command(0, founderOfLevel(FeatureLevel)), command(0, imageOf("a", "new", nil)), command(0, imageOf("b", "new", nil)))
			r.must(command(0, imageOf("a", row.current, []string{"v1"})))
			sameError(t, name+", "+way, r.do(cmd)[0].Err, row.want)
			tags, err := r.TagsOn("a", digest.FromString("new"))
			if err != nil || slices.Contains(tags, "v1") != (row.want == nil) || (row.want != nil && len(tags) > 0) {
				t.Errorf("%s, %s: the new image has the tags %v: %v", name, way, tags, err)
			}
			if row.expected != "" && way != "promote" { // a promotion may create its tag
				r.must(command(1, untagged("a", "v1")))
				sameError(t, way+" of a deleted tag", r.do(cmd)[0].Err, oci.ErrConflict)
			}
		}
	}
}

// promoted copies a manifest from the repository b to a:v1.
func promoted(name string) *wire.Promote {
	return &wire.Promote{From: "b", To: "a", Manifests: []*wire.PromotedManifest{{Digest: sha(name), Tags: []*wire.PromotedTag{{Name: "v1"}}}}}
}

func TestPromotionNeedsEveryPart(t *testing.T) {
	r := newReplica(t)
	for name, row := range map[string]struct {
		meanwhile      *wire.Command
		want           *oci.Error
		served, wanted string
	}{
		"whole":              {command(0, pushed("b", "file")), nil, "v1 m @layer", "m layer file"},
		"a deleted manifest": {command(0, dropped("b", "m")), oci.ErrManifestUnknown, "", "m layer"},
		"a lost manifest":    {command(0, lost("m", 1)), oci.ErrManifestBlobUnknown, "", "m layer"},
		"a deleted layer":    {command(0, unlinked("b", "layer")), oci.ErrManifestBlobUnknown, "", "m"},
		"a lost layer":       {command(0, lost("layer", 1)), oci.ErrManifestBlobUnknown, "", "m layer"},
	} {
		t.Run(name, func(t *testing.T) {
			r.wipe()
			r.must(command(0, founderOfLevel(FeatureLevel)), command(0, pushed("b", "layer")), command(0, placed(imageOf("b", "m", nil, "layer"))), row.meanwhile)
			op := promoted("m")
			op.Blobs = []string{sha("layer")}
			sameError(t, "result", r.do(command(1, op))[0].Err, row.want)
			r.wantContents(t, row.served, row.wanted)
		})
	}
}

func TestExpiryTakesASignatureOnlyWithItsImage(t *testing.T) {
	r := newReplica(t)
	for name, row := range map[string]struct {
		meanwhile *wire.Command
		want      *oci.Error
		served    string
	}{
		"as planned":                {command(1, imageOf("b", "m", []string{"v1"})), nil, ""},
		"the image is tagged":       {command(1, retagged("a", "m", "v1")), nil, "v1 sig m n"},
		"the image is pushed again": {command(5, imageOf("a", "m", nil)), nil, "sig m n"},
		"the signature is tagged":   {command(1, retagged("a", "n", "v1")), nil, "v1 n"},
		"a setting is changed":      {command(1, changes(setTo("first", "2"))), oci.ErrConflict, "sig m n"},
		"a setting is deleted":      {command(1, changes(unset("first"))), oci.ErrConflict, "sig m n"},
	} {
		t.Run(name, func(t *testing.T) {
			r.wipe()
			r.must(command(0, founderOfLevel(LevelLifecycle)), command(0, imageOf("a", "m", nil)), command(0, imageOf("a", "n", []string{"sig"})))
			r.must(command(0, changes(setTo("first", "1"), setTo("second", "1"))))
			op := &wire.Expire{UntaggedBefore: minute(5), Manifests: namesOf("a", "m", "n"), Settings: &wire.SettingsMark{Count: 2, Revision: r.last}}
			op.Manifests[0].AttachmentTags = []string{"absent", "sig"}
			r.must(row.meanwhile)
			sameError(t, "result", r.do(command(10, op))[0].Err, row.want)
			r.wantContents(t, row.served, "")
			if row.served == "" {
				r.must(command(10, &wire.Undelete{Repo: "a", Manifests: []string{sha("m"), sha("n")}, Tags: []*wire.TagState{{Tag: "sig", Digest: sha("n")}}}))
				r.wantContents(t, "sig m n", "")
			}
		})
	}
}

func TestImageAgesFromTheDeletionOfItsLastTagOrIndex(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(FeatureLevel)), command(0, imageOf("a", "m", []string{"pr"})), command(0, imageOf("a", "n", nil)))
	r.must(command(0, parent("a", "index", nil, "n")), command(0, imageOf("a", "kept", []string{"old", "v1"})))
	tags := []*wire.TagState{{Tag: "pr", Digest: sha("m"), Set: epoch, ImageSet: epoch}, {Tag: "old", Digest: sha("kept"), Set: epoch}}
	r.must(command(10, &wire.Deletion{Repos: []*wire.RepoDeletion{{Repo: "a", Tags: tags, Manifests: []string{sha("index")}}}}))
	for i, served := range []string{"v1 m n", "v1"} {
		r.must(command(20, &wire.Expire{UntaggedBefore: minute(10 + i), Manifests: namesOf("a", "m", "n", "kept")}))
		r.wantContents(t, served, "")
	}
	if isStale, err := r.IsStaleAfter("a", digest.FromString("kept"), time.Minute); isStale || err != nil {
		t.Errorf("an image with a tag is stale: %v", err)
	}
	r.must(command(20, &wire.Undelete{Repo: "a", Manifests: []string{sha("index")}, Tags: tags[1:]}))
}

func TestBackdatingMovesNoTag(t *testing.T) {
	r := newReplica(t)
	backdate := retagged("a", "m", "v1", "deleted")
	for _, target := range backdate.Targets {
		target.Set = minute(1)
	}
	r.must(command(0, founderOfLevel(FeatureLevel)), command(5, imageOf("a", "m", nil)), command(5, imageOf("a", "n", []string{"v1"})), command(6, backdate))
	if tags, err := r.TagsOn("a", digest.FromString("m")); err != nil || len(tags) > 0 {
		t.Errorf("got the tags %v: %v", tags, err)
	}
}

func TestStackTellsBatchesAndRollbacksFromSingleMoves(t *testing.T) {
	r := newReplica(t)
	rollback := retagged("a", "n", "v1")
	rollback.Targets[0].MovesFrom = sha("m")
	for op, isBatch := range map[*wire.Tags]bool{retagged("a", "n", "v1"): false, retagged("a", "n", "v1", "v2"): true, rollback: true} {
		r.wipe()
		r.must(command(0, founderOfLevel(FeatureLevel)), command(0, imageOf("a", "m", []string{"v1"})), command(0, imageOf("a", "n", nil)), command(1, op))
		must(t, r.ViewTags(func(view *TagView) error {
			moves, err := view.TagMoves("a", "v1")
			if len(moves) == 0 || moves[len(moves)-1].IsBatch != isBatch {
				t.Errorf("%v: the moves are %+v", op, moves)
			}
			return err
		}))
	}
}
