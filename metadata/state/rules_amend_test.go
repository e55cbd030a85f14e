package state

import (
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// TestAmendRules has a row for what an Amend entry does to manifest m.
func TestAmendRules(t *testing.T) {
	amend := func(repo, digest string, blobs ...string) *wire.Amend {
		return &wire.Amend{Manifests: []*wire.Amendment{{Repo: repo, Digest: digest, Blobs: blobs}}}
	}
	m := []any{founderOfLevel(LevelOptional), pushed("a", "x"), imageOf("a", "m", []string{"v1"}, "x")}
	r := newReplica(t)
	for _, row := range []struct {
		name   string
		before []any
		op     *wire.Amend
		want   *oci.Error
		names  int // keys that say what m names, itself included
	}{
		{"one more", m, amend("a", sha("m"), sha("y")), nil, 3},
		{"known already", m, amend("a", sha("m"), sha("x"), sha("x")), nil, 2},
		{"a manifest that has gone", append(m[:len(m):len(m)], dropped("a", "m")), amend("a", sha("m"), sha("y")), nil, 0},
		{"no repository", m, amend("", sha("m"), sha("y")), oci.ErrNameInvalid, 2},
		{"the longest repository", m, amend(strings.Repeat("a", maxRepoLen), sha("m"), sha("y")), nil, 2},
		{"a repository that is too long", m, amend(strings.Repeat("a", maxRepoLen+1), sha("m"), sha("y")), oci.ErrNameInvalid, 2},
		{"no manifest", m, amend("a", "m", sha("y")), oci.ErrDigestInvalid, 2},
		{"no blob", m, amend("a", sha("m"), sha("y"), "y"), oci.ErrDigestInvalid, 2},
	} {
		t.Run(row.name, func(t *testing.T) {
			r.check(t, row.before, row.op, row.want, 0)
			names := 0
			for _, d := range []string{"m", "x", "y"} {
				named, err := hasKeyWithPrefix(r.db, referenceKey(mustSum(t, sha(d)), "a", mustSum(t, sha("m"))))
				must(t, err)
				if named {
					names++
				}
			}
			if names != row.names {
				t.Errorf("%d names, want %d", names, row.names)
			}
		})
	}
}

func TestAmendKeepsEarlierReferencesAndTheSubject(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelOptional)), command(0, pushed("a", "x")), command(0, imageOf("a", "m", nil, "x")))
	key := repoKey("a", kindManifest, string(mustSum(t, sha("m"))))
	subject := mustSum(t, sha("subject"))
	before := manifestRefs{subject: subject, refs: []rawDigest{mustSum(t, sha("x"))}}
	must(t, r.db.Set(key, manifestRecord{refs: before.encode()}.encode(), nil))

	r.must(command(0, &wire.Amend{Manifests: []*wire.Amendment{{Repo: "a", Digest: sha("m"), Blobs: []string{sha("y"), sha("y")}}}}))

	after := manifestRefs{subject: subject, refs: []rawDigest{mustSum(t, sha("x")), mustSum(t, sha("y"))}}
	slices.Sort(after.refs)
	want := manifestRecord{refs: after.encode()}.encode()
	var got []byte
	_, err := get(r.db, key, func(v []byte) error {
		got = slices.Clone(v)
		return nil
	})
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("the amended record is %x (%v), want %x", got, err, want)
	}
}

func TestAmendOfADamagedManifestStopsTheReplica(t *testing.T) {
	r := newReplica(t)
	r.must(command(0, founderOfLevel(LevelOptional)))
	record := manifestRecord{refs: manifestRefs{}.encode()}.encode()
	must(t, r.db.Set(repoKey("a", kindManifest, string(mustSum(t, sha("m")))), record[:len(record)-1], nil))

	r.do(command(0, &wire.Amend{Manifests: []*wire.Amendment{{Repo: "a", Digest: sha("m")}}}))

	if len(r.fatal) == 0 {
		t.Error("a truncated manifest record was amended, want a fatal error")
	}
}
