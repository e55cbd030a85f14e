package state

import (
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// listLevelStories returns what TestRulesGiveTheReleasedResultAtEachLevel applies. The stories spell out each limit,
// so that they do not follow a changed constant. After a change here, run testdata/levels/record.sh.
func listLevelStories() []levelStory {
	return slices.Concat(
		listLinkStories(),
		listTagStories(),
		listDeletionStories(),
		listProtectionStories(),
		listPromotionStories(),
		listMeshStories(),
		listBucketStories(),
		listUpgradeStories(),
	)
}

// edited returns op after a change, for the fields that its constructor lacks.
func edited[T any](op *T, change func(*T)) *T {
	change(op)
	return op
}

func numberedTags(n int) (tags []string) {
	for i := range n {
		tags = append(tags, fmt.Sprint("t", i))
	}
	return tags
}

func digestsOf(names ...string) (digests []string) {
	for _, name := range names {
		digests = append(digests, sha(name))
	}
	return digests
}

func rawDigestOf(name string) rawDigest {
	d, _ := parseDigest(sha(name))
	return d
}

func cachedLink(repo, blob string) *wire.Link {
	return edited(pushed(repo, blob), func(op *wire.Link) { op.Provisional = true })
}

func releasedLink(repo, blob string) *wire.Unlink {
	return &wire.Unlink{Repo: repo, Digest: sha(blob), UnlessPermanent: true}
}

func undoableUnlink(repo, blob string) *wire.Unlink {
	return &wire.Unlink{Repo: repo, Digest: sha(blob), Undoable: true}
}

func droppedForGood(repo, name string) *wire.Unmanifest {
	return &wire.Unmanifest{Repo: repo, Digest: sha(name), Final: true}
}

func keeping(m *wire.Manifest, digests ...string) *wire.Manifest {
	m.Keep = digests
	return m
}

func withAudit(op any, e *wire.AuditEntry) *wire.Command {
	return &wire.Command{Op: command(0, op).Op, Audit: e}
}

func forgetting(names ...*wire.DeletedName) *wire.Forget {
	return &wire.Forget{Before: minute(100), Names: names}
}

func listLinkStories() []levelStory {
	restoredLink := func(blob string, kind LinkKind) restoredRecord {
		return restoredRecord{repoKey("a", kindLink, string(rawDigestOf(blob))), linkRecord{size: 1, lastUsed: epoch, kind: kind}.encode()}
	}
	return []levelStory{
		{name: "links", steps: []any{
			pushed("a", "x"),
			mounted("b", "x", "a"),
			mounted("c", "x", ""),
			refusedStep{mounted("d", "x", "e")},
			unlinked("a", "x"),
			refusedStep{unlinked("a", "x")},
			refusedStep{pushed("", "x")},
			refusedStep{&wire.Link{Repo: "a", Digest: "x"}},
			refusedStep{&wire.Link{Repo: "a", Digest: sha("x"), Size: -1}},
			refusedStep{&wire.Unlink{Repo: "a", Digest: "x"}},
			pushed(strings.Repeat("r", 255), "x"),
			unlinked(strings.Repeat("r", 255), "x"),
			refusedStep{unlinked(strings.Repeat("r", 256), "x")},
		}},
		{name: "kinds of links", steps: []any{
			pushed("a", "permanent"),
			cachedLink("a", "permanent"),
			releasedLink("a", "permanent"),
			cachedLink("a", "cached"),
			releasedLink("a", "cached"),
			cachedLink("a", "used"),
			cachedLink("a", "kept"),
			cachedLink("a", "unused"),
			keeping(imageOf("a", "m", nil, "used"), "no digest", sha("kept")),
			refusedStep{keeping(imageOf("a", "n", nil), sha("absent"))},
		}},
		{name: "restored kinds of links", steps: []any{
			pushed("a", "x"),
			pushed("a", "y"),
			restoredLink("x", LinkPermanent),
			restoredLink("y", LinkProvisional),
			releasedLink("a", "x"),
			imageOf("a", "m", nil, "y"),
			dropped("a", "m"),
		}},
		{name: "sparse images", isSparse: true, steps: []any{
			imageOf("a", "m", nil, "absent"),
			refusedStep{keeping(imageOf("a", "n", nil, "absent"), sha("kept"))},
		}},
		{name: "deadlines", steps: []any{
			namedIn(minute(1), pushed("a", "x")),
			refusedStep{namedIn(minute(2)-1, pushed("a", "y"))},
			refusedStep{edited(placed(imageOf("a", "m", nil)), func(op *wire.Manifest) { op.NamedBy = minute(2) })},
			&wire.Expire{Fence: minute(50)},
			&wire.Expire{Fence: minute(50)},
			refusedStep{namedIn(minute(50), pushed("a", "z"))},
			namedIn(minute(50)+1, pushed("a", "z")),
		}},
		{name: "lost blobs", steps: []any{
			pushed("a", "x"),
			refusedStep{lost("x", 1)},
			lost("x", 2),
			refusedStep{imageOf("a", "m", nil, "x", "x")},
			refusedStep{imageOf("a", "m", nil, numberedTags(33)...)},
			refusedStep{mounted("b", "x", "a")},
			&wire.Lost{Digest: sha("x"), Found: true},
			lost("x", 100),
			undoableUnlink("a", "x"),
			refusedStep{lost("x", 100)},
			placed(imageOf("a", "m", nil)),
			lost("m", 100),
			placed(imageOf("a", "m", nil)),
			lost("m", 100),
			droppedForGood("a", "m"),
		}},
		{name: "optional blobs", steps: []any{
			imageOf("a", "m", nil),
			&wire.Amend{Manifests: []*wire.Amendment{{Repo: "a", Digest: sha("m"), Blobs: digestsOf("y", "x")}}},
			&wire.Amend{Complete: true},
		}},
	}
}

func listTagStories() []levelStory {
	target := func(change func(*wire.TagTarget)) *wire.Tags {
		op := retagged("a", "m", "v")
		change(op.Targets[0])
		return op
	}
	movingFrom := func(from, to string) *wire.Manifest {
		return edited(imageOf("a", to, []string{"v"}), func(op *wire.Manifest) { op.MovesFrom = sha(from) })
	}
	copiedAt := func(tag string, set int64) *wire.Manifest {
		return edited(imageOf("a", "m", []string{tag}), func(op *wire.Manifest) { op.TagsSet = set })
	}
	promotion := func(manifest string, tag *wire.PromotedTag, blobs ...string) *wire.Promote {
		manifests := []*wire.PromotedManifest{{Digest: sha(manifest), Tags: []*wire.PromotedTag{tag}}}
		return &wire.Promote{From: "a", To: "b", Manifests: manifests, Blobs: digestsOf(blobs...)}
	}
	olderMoves := tagStack{{digest: rawDigestOf("old"), step: 1, at: 1}, {step: 2, at: 2}}.encode()

	return []levelStory{
		{name: "manifests", steps: []any{
			pushed("a", "x"),
			imageOf("a", "m", nil, "x"),
			imageOf("a", "m", []string{"v", "w"}, "x"),
			placed(imageOf("a", "large", []string{"v"})),
			imageOf("a", "large", nil),
			placed(imageOf("a", "large", nil)),
			referring(imageOf("a", "signature", nil), "m", "application/signature"),
			parent("a", "index", []string{"w"}, "m"),
			untagged("a", "v"),
			refusedStep{untagged("a", "v")},
			dropped("a", "index"),
			dropped("a", "m"),
			refusedStep{dropped("a", "m")},
		}},
		{name: "conditions of a push", steps: []any{
			fixed(imageOf("a", "m", []string{"v"}), "v"),
			refusedStep{fixed(imageOf("a", "n", []string{"v"}), "v")},
			refusedStep{movingFrom("n", "o")},
			movingFrom("m", "n"),
			refusedStep{droppedWith("a", "m", "v")},
			droppedWith("a", "m"),
		}},
		{name: "copied tags", steps: []any{
			copiedAt("earlier", 1),
			copiedAt("later", minute(100)),
			copiedAt("negative", -1),
			imageOf("a", "m", []string{"v"}),
			target(func(op *wire.TagTarget) { op.Set = minute(1) }),
		}},
		{name: "several tags", steps: []any{
			imageOf("a", "m", nil),
			imageOf("a", "n", nil),
			retagged("a", "n", "v", "w"),
			refusedStep{target(func(op *wire.TagTarget) { op.Immutable = true })},
			refusedStep{retagged("a", "absent", "v")},
			refusedStep{retagged("a", "m", numberedTags(257)...)},
			retagged("a", "m", numberedTags(256)...),
		}},
		{name: "earlier images", steps: []any{
			imageOf("a", "m", []string{"v"}),
			imageOf("a", "n", []string{"v"}),
			refusedStep{target(func(op *wire.TagTarget) { op.MovesFrom = sha("o") })},
			target(func(op *wire.TagTarget) { op.MovesFrom = sha("n") }),
			imageOf("a", "o", []string{"v"}),
			target(func(op *wire.TagTarget) { op.Recalled = sha("o") }),
			target(func(op *wire.TagTarget) { op.Stack = olderMoves }),
			droppedForGood("a", "m"),
		}},
		{name: "conditions of a tag", steps: []any{
			imageOf("a", "m", nil),
			target(func(op *wire.TagTarget) { op.Immutable = true }),
			edited(retagged("a", "absent", "v"), func(op *wire.Tags) { op.Targets[0].Set = minute(1) }),
			refusedStep{target(func(op *wire.TagTarget) { op.Stack = []byte{0xff} })},
		}},
		{name: "pulls of odd names", steps: []any{
			imageOf(strings.Repeat("r", 255), "m", nil),
			&wire.Pulls{Pulls: []*wire.Pull{{Repo: strings.Repeat("r", 255), Digest: sha("m"), At: minute(1)}}},
		}},
		{name: "promotion", steps: []any{
			pushed("a", "x"),
			imageOf("a", "m", nil, "x"),
			imageOf("a", "n", nil),
			promotion("m", &wire.PromotedTag{Name: "v"}, "x"),
			refusedStep{promotion("n", &wire.PromotedTag{Name: "v", Immutable: true})},
			refusedStep{promotion("n", &wire.PromotedTag{Name: "v", Replaces: new("")})},
			promotion("n", &wire.PromotedTag{Name: "v", Replaces: new(sha("m"))}),
		}},
		{name: "pulls", steps: []any{
			imageOf("a", "m", nil),
			parent("a", "index", nil, "m"),
			&wire.Pulls{Pulls: []*wire.Pull{{Repo: "a", Digest: sha("m"), At: minute(100)}}},
			&wire.Pulls{Incomplete: true},
			&wire.Pulls{Pulls: slices.Repeat([]*wire.Pull{{}}, 1000)},
			refusedStep{&wire.Pulls{Pulls: slices.Repeat([]*wire.Pull{{}}, 1001)}},
			dropped("a", "m"),
		}},
	}
}

func listDeletionStories() []levelStory {
	deletion := func(settings *wire.SettingsMark, set int64) *wire.Deletion {
		return &wire.Deletion{Settings: settings, Repos: []*wire.RepoDeletion{{
			Repo:      "a",
			Tags:      []*wire.TagState{{Tag: "v", Digest: sha("m"), Set: set, ImageSet: set}},
			Manifests: digestsOf("m"),
			Kept:      []*wire.TagState{{Tag: "w", Digest: sha("n")}},
		}}}
	}
	signedImage := []*wire.Name{{Repo: "a", Digest: sha("signed"), AttachmentTags: []string{"signature"}}}

	return []levelStory{
		{name: "a manifest with many tags", steps: []any{
			imageOf("a", "m", numberedTags(1025)),
			droppedForGood("a", "m"),
		}},
		{name: "expiry of an index", steps: []any{
			imageOf("a", "older", nil),
			parent("a", "index", nil, "older", "newer"),
			imageOf("a", "newer", nil),
			&wire.Expire{UntaggedBefore: minute(3), Manifests: namesOf("a", "index")},
		}},
		{name: "expiry", steps: []any{
			pushed("a", "x"),
			placed(imageOf("a", "m", nil)),
			imageOf("a", "signed", nil),
			imageOf("a", "signature", []string{"signature"}),
			&wire.Expire{LinksBefore: minute(1), Links: namesOf("a", "x"), UntaggedBefore: minute(2), Manifests: namesOf("a", "m")},
			&wire.Expire{LinksBefore: minute(2), Links: namesOf("a", "x"), UntaggedBefore: minute(3), Manifests: namesOf("a", "m")},
			refusedStep{&wire.Expire{UntaggedBefore: minute(9), Manifests: signedImage, Settings: &wire.SettingsMark{Count: 1}}},
			&wire.Expire{UntaggedBefore: minute(9), Manifests: signedImage, Settings: &wire.SettingsMark{}},
			imageOf("a", "signature", []string{"signature"}),
			imageOf("a", "signed", nil),
			&wire.Expire{UntaggedBefore: minute(100), Manifests: signedImage},
		}},
		{name: "deletion", steps: []any{
			changes(setTo("s", "v")),
			imageOf("a", "m", []string{"v"}),
			imageOf("a", "n", []string{"w"}),
			refusedStep{deletion(&wire.SettingsMark{Count: 1, Revision: 1}, minute(2))},
			refusedStep{deletion(nil, minute(1))},
			deletion(&wire.SettingsMark{Count: 1, Revision: 2}, minute(2)),
		}},
		{name: "undeletion", steps: []any{
			pushed("a", "x"),
			pushed("a", "y"),
			cachedLink("a", "cached"),
			referring(placed(imageOf("a", "m", []string{"v"}, "x")), "subject", "application/sbom"),
			dropped("a", "m"),
			unlinked("a", "x"),
			undoableUnlink("a", "y"),
			undoableUnlink("a", "cached"),
			&wire.Undelete{Repo: "a", Manifests: digestsOf("m"), OnlyLinks: true},
			&wire.Undelete{Repo: "a", Manifests: digestsOf("m"), Tags: []*wire.TagState{{Tag: "v", Digest: sha("m")}}, Blobs: digestsOf("y")},
			refusedStep{&wire.Undelete{Repo: "a", Blobs: digestsOf("cached")}},
		}},
		{name: "forgotten deletions", steps: []any{
			pushed("a", "x"),
			imageOf("a", "m", []string{"v"}, "x"),
			imageOf("a", "n", []string{"w"}),
			dropped("a", "m"),
			undoableUnlink("a", "x"),
			&wire.Forget{Before: minute(4), Names: []*wire.DeletedName{{Repo: "a", Tag: "v"}}},
			forgetting(&wire.DeletedName{Repo: "a", Tag: "v"}),
			forgetting(&wire.DeletedName{Repo: "a", Digest: sha("m")}, &wire.DeletedName{Repo: "a", Blob: sha("x")}),
			droppedForGood("a", "n"),
		}},
	}
}

func listMeshStories() []levelStory {
	site := func(c *wire.SiteChange) *wire.Sites { return &wire.Sites{Changes: []*wire.SiteChange{c}} }
	member := func(change func(*wire.Member)) *wire.Member {
		op := joined("2", "n2", "k2")
		op.Level = 100
		return edited(op, change)
	}
	policies := []*wire.Policy{{Replicas: new(int64(2))}}
	auditOnly := &wire.Command_AuditOnly{AuditOnly: &wire.AuditOnly{}}

	return []levelStory{
		{name: "members", steps: []any{
			memberStep{id: "2"},
			memberStep{id: "3"},
			&wire.Standing{Id: "2", Out: new(true)},
			&wire.Standing{Id: "2", Draining: new(true)},
			&wire.Standing{Id: "2", NoVote: new(true)},
			&wire.Standing{Id: "2", Domain: new("rack")},
			memberStep{id: "2"},
			&wire.Member{Id: "3", Removed: true},
			refusedStep{memberStep{id: "3"}},
			refusedStep{&wire.Standing{Id: "1", Out: new(true)}},
			refusedStep{&wire.Member{Id: "1", Removed: true}},
			refusedStep{&wire.Recover{Epoch: 3, Keep: []string{"1"}}},
			&wire.Recover{Epoch: 4, Keep: []string{"1"}},
		}},
		{name: "malformed members", steps: []any{
			member(func(op *wire.Member) { op.Id = strings.Repeat("i", 128) }),
			refusedStep{member(func(op *wire.Member) { op.Id = strings.Repeat("i", 129) })},
			refusedStep{member(func(op *wire.Member) { op.Name = "" })},
			refusedStep{member(func(op *wire.Member) { op.Level = 0 })},
			refusedStep{member(func(op *wire.Member) { op.Key = op.Key[1:] })},
			refusedStep{member(func(op *wire.Member) { op.Name = "n1" })},
			refusedStep{founded(member(func(op *wire.Member) { op.Name = "second founder" }), false)},
			refusedStep{founded(&wire.Member{Id: "2", Removed: true}, false)},
			member(func(op *wire.Member) { op.Removed = true }),
		}},
		{name: "failure domains", steps: []any{
			&wire.Standing{Id: "1", Domain: new("rack")},
			memberStep{id: "2"},
			&wire.Standing{Id: "2", Draining: new(true)},
			memberStep{id: "1"},
		}},
		{name: "policies", steps: []any{
			&wire.Policy{UntaggedAfter: 5},
			&wire.Policy{Replicas: new(int64(15))},
			refusedStep{&wire.Policy{Replicas: new(int64(16))}},
			refusedStep{&wire.Policy{SurviveZone: new(true)}},
			memberStep{id: "2"},
			&wire.Policy{SurviveZone: new(true)},
			refusedStep{&wire.Policy{Replicas: new(int64(1))}},
			refusedStep{&wire.Policy{MainZone: new("absent")}},
			&wire.Policy{MainZone: new("z2")},
			&wire.Policy{},
		}},
		{name: "settings", steps: []any{
			changes(ifAt(0, setTo("s", "v"))),
			refusedStep{changes(ifAt(1, unset("s")))},
			changes(ifAt(2, unset("s")), setTo(strings.Repeat("k", 256), "v")),
			refusedStep{changes(setTo(strings.Repeat("k", 257), "v"))},
			&wire.Settings{Changes: []*wire.Setting{setTo("t", "v")}, Policies: policies},
		}},
		{name: "sites and cursors", steps: []any{
			&wire.Cursor{Key: "c", Value: make([]byte, 4096)},
			refusedStep{&wire.Cursor{Key: "c", Value: make([]byte, 4097), Revision: 2}},
			refusedStep{&wire.Cursor{Key: "c"}},
			&wire.Cursor{Key: "c", Revision: 2},
			site(&wire.SiteChange{Key: "s", Value: []byte("v")}),
			site(&wire.SiteChange{Key: "t", Value: []byte("v"), Requires: "absent"}),
			refusedStep{site(&wire.SiteChange{Key: "s", Revision: new(uint64(0))})},
		}},
		{name: "audit trail", steps: []any{
			withAudit(pushed("a", "x"), &wire.AuditEntry{Account: "ann", Operation: "push", ByAdmin: true, Details: []byte("{}")}),
			refusedStep{withAudit(unlinked("a", "y"), &wire.AuditEntry{Operation: "refused"})},
			refusedStep{withAudit(pushed("a", "y"), &wire.AuditEntry{Account: "no operation"})},
			&wire.Command{Op: auditOnly, Audit: &wire.AuditEntry{Account: "bob", Operation: "login"}},
		}},
	}
}

func listBucketStories() []levelStory {
	// The save has the index 6.
	afterMarks := func(steps ...any) []any {
		return append([]any{
			changes(setTo(testBucket, "url")),
			pushed("a", "x"),
			pushed("a", "y"),
			imageOf("a", "m", nil, "x"),
			&wire.BucketSave{Id: "1", BeginsIn: testBucket, AddSnapshots: []string{"s1"}, Blobs: digestsOf("x", "y", "m", "absent")},
		}, steps...)
	}
	fault := func(blob string, size int, asOf uint64) *wire.BucketFaults {
		return &wire.BucketFaults{Faults: []*wire.BucketFault{{Blob: sha(blob), Finding: make([]byte, size)}}, AsOf: asOf}
	}

	return []levelStory{
		{name: "buckets", steps: afterMarks(
			refusedStep{changes(setTo(otherBucket, "url"))},
			changes(setTo("s", "v")),
			&wire.BucketSave{Id: "2", BeginsIn: testBucket, DropSnapshots: []string{"s1"}, Result: make([]byte, 4096)},
			refusedStep{&wire.BucketSave{Id: "2", Result: make([]byte, 4097)}},
			refusedStep{saveStep("1", "x")},
			&wire.BucketSave{Id: "2", DropSnapshots: []string{strings.Repeat("s", 128)}},
			refusedStep{&wire.BucketSave{Id: "2", DropSnapshots: []string{strings.Repeat("s", 129)}}},
			refusedStep{lost("x", 100)},
			changes(unset(testBucket), setTo(otherBucket, "url")),
		)},
		{name: "marks of released blobs", steps: afterMarks(
			unlinked("a", "x"),
			saveStep("1", "x"),
			droppedForGood("a", "m"),
			undoableUnlink("a", "y"),
			forgetting(&wire.DeletedName{Repo: "a", Blob: sha("y")}),
		)},
		{name: "losses in the bucket", steps: afterMarks(
			&wire.BucketLoss{Blobs: digestsOf("x"), AsOf: 5},
			&wire.BucketLoss{Blobs: digestsOf("absent", "x"), AsOf: 6},
			lost("x", 100),
			saveStep("1", "x"),
		)},
		{name: "faults in the bucket", steps: afterMarks(
			fault("x", 1, 5),
			fault("x", 4096, 6),
			refusedStep{fault("y", 4097, 6)},
			refusedStep{&wire.BucketFaults{Faults: []*wire.BucketFault{{Blob: sha("x")}, {Blob: "y"}}, AsOf: 100}},
			fault("x", 0, 7),
			fault("x", 0, 8),
			fault("absent", 1, 100),
			&wire.BucketFaults{Faults: []*wire.BucketFault{
				{Blob: sha("x"), Finding: []byte("cut")},
				{Blob: sha("y"), Finding: []byte("gone")},
			}, AsOf: 100},
			saveStep("1", "x"),
			unlinked("a", "y"),
		)},
	}
}

// listUpgradeStories returns a rolling upgrade from each level. Each is applied for all higher levels.
func listUpgradeStories() (stories []levelStory) {
	for from := uint32(1); from < FeatureLevel; from++ {
		stories = append(stories, levelStory{name: fmt.Sprintf("upgrade from %02d", from), from: from, steps: []any{
			memberStep{"2", from},
			pushed("a", "x"),
			imageOf("a", "m", []string{"v", "w", "gone"}, "x"),
			placed(imageOf("a", "large", nil)),
			imageOf("a", "small", nil),
			memberStep{id: "1"},
			imageOf("a", "n", []string{"v"}),
			droppedForGood("a", "small"),
			imageOf("a", "small", nil),
			imageOf("b", "m", []string{"deleted"}),
			droppedForGood("b", "m"),
			memberStep{id: "2"},
			refusedStep{memberStep{"3", from}},
			memberStep{id: "3"},
			untagged("a", "gone"),
			imageOf("a", "m", []string{"v"}, "x"),
			dropped("a", "m"),
			releasedLink("a", "x"),
			&wire.Amend{Complete: true},
		}})
	}

	// The stacks are built from the history before it is first trimmed, although no tag has moved since the upgrade.
	return append(stories, levelStory{name: "upgrade before a trim of the history", from: 6, steps: []any{
		imageOf("a", "m", numberedTags(62)),
		memberStep{id: "1"},
		untagged("a", "t0"),
		untagged("a", "t1"),
	}})
}
