package state

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// checkInputs applies operations that name the given repository, tag and digest, and wants each to be refused as invalid
// with want. With a nil want, the state may refuse them only for what it holds.
func checkInputs(t *testing.T, r *replica, field string, repo, tag, d string, want *oci.Error) {
	t.Helper()
	valid := sha("m")
	state := func(tag, d string) []*wire.TagState { return []*wire.TagState{{Tag: tag, Digest: d}} }
	deletion := func(one *wire.RepoDeletion) *wire.Deletion {
		one.Repo = repo
		return &wire.Deletion{Repos: []*wire.RepoDeletion{one}}
	}

	for _, row := range []struct {
		fields string
		op     any
	}{
		{"repo digest", &wire.Link{Repo: repo, Digest: d}},
		{"repo digest", &wire.Unlink{Repo: repo, Digest: d}},
		{"repo tag digest", &wire.Manifest{Repo: repo, Digest: d, Tags: []string{tag}}},
		{"tag", &wire.Manifest{Repo: repo, Digest: valid, ImmutableTags: []string{tag}}},
		{"digest", &wire.Manifest{Repo: repo, Digest: d, Subject: valid, Blobs: []string{valid}}},
		{"digest", &wire.Manifest{Repo: repo, Digest: valid, Subject: d, Children: []string{valid}}},
		{"digest", &wire.Manifest{Repo: repo, Digest: valid, Blobs: []string{d, valid}}},
		{"repo tag", &wire.Untag{Repo: repo, Tag: tag}},
		{"repo digest", &wire.Unmanifest{Repo: repo, Digest: d}},
		{"repo tag digest", deletion(&wire.RepoDeletion{Tags: state(tag, d)})},
		{"tag digest", deletion(&wire.RepoDeletion{Kept: state(tag, d), Manifests: []string{valid}})},
		{"digest", deletion(&wire.RepoDeletion{Manifests: []string{d}})},
		{"repo digest", &wire.Expire{Links: []*wire.Name{{Repo: repo, Digest: d}}}},
		{"repo digest", &wire.Expire{Manifests: []*wire.Name{{Repo: repo, Digest: d}}}},
		{"repo tag digest", &wire.Tags{Targets: []*wire.TagTarget{{Repo: repo, Tag: tag, Digest: d}}}},
		{"digest", &wire.Lost{Digest: d}},
	} {
		if !strings.Contains(row.fields, field) {
			continue
		}

		got := r.do(command(0, row.op))[0].Err
		isInvalid := got != nil && (got.Is(oci.ErrNameInvalid) || got.Is(oci.ErrTagInvalid) || got.Is(oci.ErrDigestInvalid))
		if isInvalid != (want != nil) || (isInvalid && !got.Is(want)) {
			t.Errorf("%T %.200v gives %v, want %v", row.op, row.op, got, want)
		}
	}
}

// Names are parts of keys, so one that is too long or has a zero byte could stand for another record.
func TestEveryOperationChecksItsNames(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	d := sha("m")

	checkInputs(t, r, "repo", strings.Repeat("r", 255), "v1", d, nil)
	checkInputs(t, r, "repo", strings.Repeat("r", 256), "v1", d, oci.ErrNameInvalid)
	checkInputs(t, r, "repo", "a\x00b", "v1", d, oci.ErrNameInvalid)
	checkInputs(t, r, "tag", "a", strings.Repeat("t", 128), d, nil)
	checkInputs(t, r, "tag", "a", strings.Repeat("t", 129), d, oci.ErrTagInvalid)
	checkInputs(t, r, "digest", "a", "v1", d[:len(d)-1], oci.ErrDigestInvalid)

	negative := &wire.Manifest{Repo: "a", Digest: d, Size: -1}
	sameError(t, "a manifest of a negative size", r.do(command(0, negative))[0].Err, oci.ErrSizeInvalid)
}

func TestDeletionIsLimitedInWhatItDeletesAndWhatItKeeps(t *testing.T) {
	listTags := func(prefix string, n int) (tags []*wire.TagState) {
		d := sha("m")
		for i := range n {
			tags = append(tags, &wire.TagState{Tag: fmt.Sprint(prefix, i), Digest: d})
		}
		return tags
	}
	deleted := listTags("d", MaxDeletedAtOnce+1)
	kept := listTags("k", MaxDeletedAtOnce+1)

	for _, row := range []struct {
		deleted, kept int
		want          verdict
	}{
		{MaxDeletedAtOnce, MaxDeletedAtOnce, accepted},
		{MaxDeletedAtOnce + 1, 0, badRequest},
		{1, MaxDeletedAtOnce + 1, badRequest},
	} {
		op := &wire.Deletion{Repos: []*wire.RepoDeletion{{Repo: "a", Tags: deleted[:row.deleted], Kept: kept[:row.kept]}}}
		if _, got := parseDeletion(op); got != row.want {
			t.Errorf("deleting %d tags and keeping %d has the verdict %d, want %d", row.deleted, row.kept, got, row.want)
		}
	}
}

// One member computes the sum, and members of other versions compare it.
func TestSumOfTagsIsTheReleasedOne(t *testing.T) {
	want := sha256.Sum256([]byte("v\x00w\x00"))
	if got := SumTags([]string{"v", "w"}); !bytes.Equal(got, want[:]) {
		t.Errorf("the sum is %x, want %x", got, want)
	}
}

func TestSettingPastTheLimitIsRefusedAsSuch(t *testing.T) {
	r := newReplica(t)
	r.applyInTurn(founderOfLevel(FeatureLevel))
	trial := r.beginTx(r.db)
	defer trial.batch.Close()
	trial.settingsUsage.count = maxSettings

	if got, err := trial.execute(command(0, changes(setTo("s", "v")))); got.verdict != settingsFull || err != nil {
		t.Errorf("one setting too many has the verdict %d, %v; want %d", got.verdict, err, settingsFull)
	}
}

// parseDigest returns the valid beginning of an invalid digest, which no rule may use.
func TestInvalidDigestInAConditionOrANoteStandsForNoImage(t *testing.T) {
	r := newReplica(t)
	sumAfterRecall := func(recalled string) string {
		op := retagged("a", "m", "v1")
		op.Targets[0].Recalled = recalled

		r.wipe()
		r.applyInTurn(founderOfLevel(FeatureLevel), imageOf("a", "m", nil), op)
		return r.sum()
	}

	if got, want := sumAfterRecall(sha("n")[:70]+"z"), sumAfterRecall(""); got != want {
		t.Errorf("a move that recalls an invalid digest gives the state %s, want %s as without a recall", got, want)
	}

	push := imageOf("a", "m", []string{"absent"})
	push.MovesFrom = "no digest"
	sameError(t, "moving an absent tag from an invalid digest", r.do(command(0, push))[0].Err, oci.ErrConflict)
}

func TestPullOfAnInvalidNameIsSkippedWhateverItsKeyHolds(t *testing.T) {
	r := newReplica(t)
	for _, pull := range []*wire.Pull{
		{Repo: strings.Repeat("r", 256), Digest: sha("m"), At: epoch},
		{Repo: "a", Digest: "no digest", At: epoch},
	} {
		d, _ := parseDigest(pull.Digest)
		r.wipe()
		r.applyInTurn(founderOfLevel(FeatureLevel))
		must(t, r.db.Set(repoKey(pull.Repo, kindManifest, string(d)), nil, nil))

		r.applyInTurn(&wire.Pulls{Pulls: []*wire.Pull{pull}})

		if use, err := getUse(r.db, pull.Repo, d); use.pulled != 0 || err != nil {
			t.Errorf("%v is recorded as %+v, %v; want no record", pull, use, err)
		}
	}
}
