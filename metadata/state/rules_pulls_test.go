package state

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func pulled(repo, name string, atMinute int) *wire.Pulls {
	return &wire.Pulls{Pulls: []*wire.Pull{{Repo: repo, Digest: sha(name), At: minute(atMinute)}}}
}

// wantUse compares the Use of a manifest of app with times in minutes; pulledAt is negative for none.
func (r *replica) wantUse(name string, pulledAt, knownSince int) {
	r.t.Helper()
	want := Use{KnownSince: fromLogTime(minute(knownSince))}
	if pulledAt >= 0 {
		want.Pulled = fromLogTime(minute(pulledAt))
	}
	must(r.t, r.ViewTags(func(v *TagView) error {
		d := digest.Digest(sha(name))
		one, err := v.Use("app", d)
		must(r.t, err)
		all, err := v.Uses("app")
		if one != want || all.Of(d) != want {
			r.t.Errorf("%s: %+v, and among all %+v; want %+v", name, one, all.Of(d), want)
		}
		return err
	}))
}

func TestPulls(t *testing.T) {
	t.Parallel()
	r := newReplica(t)
	index := imageOf("app", "index", []string{"v1"})
	index.Children = []string{sha("arm"), sha("amd")}
	r.must(command(1, founderOfLevel(FeatureLevel)), command(1, imageOf("app", "arm", nil)), command(1, imageOf("app", "amd", nil)), command(1, index))
	r.wantUse("index", -1, 1)

	r.must(command(10, pulled("app", "arm", 5)), command(10, pulled("app", "arm", 3)), command(10, pulled("app", "later", 5)))
	r.wantUse("arm", 5, 1)
	r.wantUse("index", 5, 1)
	r.wantUse("amd", -1, 1)
	r.wantUse("later", -1, 1)

	r.must(command(20, pulled("app", "index", 900))) // from a clock that is ahead
	r.wantUse("index", 20, 1)

	r.must(command(30, dropped("app", "index")))
	r.wantUse("index", -1, 1)
	r.must(command(40, &wire.Undelete{Repo: "app", Manifests: []string{sha("index")}}))
	r.wantUse("index", 20, 40)

	r.must(command(50, &wire.Pulls{Incomplete: true}))
	r.wantUse("amd", -1, 50)
}

func TestCopiedTagKeepsItsAge(t *testing.T) {
	t.Parallel()
	r := newReplica(t)
	copied, ahead := imageOf("app", "old", []string{"ahead", "old"}), retagged("app", "old", "ahead")
	copied.TagsSet, ahead.Targets[0].Set = minute(2), minute(900)
	r.must(command(1, founderOfLevel(FeatureLevel)), command(10, copied), command(20, ahead))
	tags, _, err := r.TagDetails("app", Page{N: -1})
	must(t, err)
	if len(tags) != 2 || tags[0].Set.UnixNano() != minute(20) || tags[1].Set.UnixNano() != minute(2) {
		t.Errorf("the tags are %+v", tags)
	}
	r.wantUse("old", -1, 20)
}

func TestLifecycleNeedsItsLevel(t *testing.T) {
	t.Parallel()
	dated := retagged("app", "m", "v1")
	dated.Targets[0].Set = minute(1)
	for _, op := range []any{pulled("app", "m", 0), &wire.Undelete{}, &wire.Forget{}, dated} {
		if got := Needs(command(0, op)); got != LevelLifecycle {
			t.Errorf("%T needs level %d", op, got)
		}
	}
}

// The limit decides which records an entry writes, so it must be the same in every version.
func TestPullReachesAHundredIndexes(t *testing.T) {
	r := newReplica(t)
	for name, last := range map[string][]any{
		"one is reached twice": {parent("a", "99th", nil, "t0", "t1"), parent("a", "100th", nil, "99th")},
		"two list the same":    {parent("a", "99th", nil, "t0"), parent("a", "100th", nil, "t0")},
	} {
		r.wipe()
		r.applyInTurn(founderOfLevel(LevelLifecycle), imageOf("a", "m", nil))
		for _, index := range numberedTags(98) {
			r.applyInTurn(parent("a", index, nil, "m"))
		}
		r.applyInTurn(last...)
		r.applyInTurn(parent("a", "101st", nil, "100th"))

		r.applyInTurn(&wire.Pulls{Pulls: []*wire.Pull{{Repo: "a", Digest: sha("m"), At: minute(1)}}})
		for index, want := range map[string]int64{"99th": minute(1), "100th": minute(1), "101st": 0} {
			if use, err := getUse(r.db, "a", rawDigestOf(index)); use.pulled != want || err != nil {
				t.Errorf("%s: the %s index was pulled at %d, %v; want %d", name, index, use.pulled, err, want)
			}
		}
	}
}
