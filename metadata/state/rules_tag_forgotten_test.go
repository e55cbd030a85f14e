package state

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func forgetTags(r *replica, at int, tags ...string) {
	op := &wire.Forget{Before: minute(at + 1)}
	for _, tag := range tags {
		r.must(command(at, untagged("a", tag)))
		op.Names = append(op.Names, &wire.DeletedName{Repo: "a", Tag: tag})
	}
	r.must(command(at+1, op))
}

func listFormerTags(t *testing.T, r *replica) (tags []DeletedTag) {
	must(t, r.ViewTags(func(view *TagView) (err error) {
		tags, err = view.FormerTags("a")
		return err
	}))
	return tags
}

func TestAForgottenTagIsKnownWhileItsRepositoryHasTags(t *testing.T) {
	t.Parallel()
	for name, removeLastTag := range map[string]func(*replica){
		"a deletion":       func(r *replica) { forgetTags(r, 9, "v2") },
		"a final deletion": func(r *replica) { r.must(command(9, &wire.Unmanifest{Repo: "a", Digest: sha("B"), Final: true})) },
	} {
		r := newReplica(t)
		r.must(command(0, founderOfLevel(LevelRecall)))
		r.must(command(1, imageOf("a", "A", []string{"v1"})))
		r.must(command(2, imageOf("a", "B", []string{"v2"})))
		forgetTags(r, 3, "v1")
		for _, mesh := range []*replica{r, restoreIntoNewMesh(t, r)} {
			tags := listFormerTags(t, mesh)
			if len(tags) != 1 || tags[0].Name != "v1" || tags[0].Digest.String() != sha("A") || !tags[0].Set.Before(tags[0].Deleted) {
				t.Errorf("the former tags are %+v", tags)
			}
		}
		removeLastTag(r)
		if left := keysOf(t, r, forgottenTagKey("a", "")...); left != "" {
			t.Errorf("%s of the last tag has left %s", name, left)
		}
	}
}

func TestForgottenTagsAreBoundedAndWaitForTheirLevel(t *testing.T) {
	t.Parallel()
	for level, want := range map[uint32]int{LevelLifecycle: 0, LevelRecall: maxForgottenTags} {
		r := newReplica(t)
		r.must(command(0, founderOfLevel(level)))
		r.must(command(1, imageOf("a", "A", []string{"oldest", "stable"})))
		forgetTags(r, 2, "oldest")
		for batch := range maxForgottenTags / 10 {
			var tags []string
			for i := range 10 {
				tags = append(tags, fmt.Sprint("v", batch, ".", i))
			}
			r.must(command(4+batch, imageOf("a", "A", tags)))
			forgetTags(r, 4+batch, tags...)
		}
		tags := listFormerTags(t, r)
		if len(tags) != want || (want > 0 && tags[0].Name == "oldest") {
			t.Errorf("level %d keeps %d tags", level, len(tags))
		}
	}
}

func TestForgottenTagNamesNoAccount(t *testing.T) {
	r := newReplica(t)
	push := command(1, imageOf("a", "m", []string{"kept", "v"}))
	push.Actor = "ann"
	r.must(command(0, founderOfLevel(FeatureLevel)), push)
	r.applyInTurn(untagged("a", "v"), forgetting(&wire.DeletedName{Repo: "a", Tag: "v"}))

	var record []byte
	exists, err := get(r.db, forgottenTagKey("a", "v"), func(v []byte) error {
		record = bytes.Clone(v)
		return nil
	})
	if !exists || err != nil || bytes.Contains(record, []byte("ann")) {
		t.Errorf("the record is %q, %v; want one without the account", record, err)
	}
}
