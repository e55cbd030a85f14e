package state

import (
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// listProtectionStories returns the stories in which one condition keeps something from being deleted or put back.
func listProtectionStories() []levelStory {
	expiry := func(manifest string, attachmentTags ...string) *wire.Expire {
		names := []*wire.Name{{Repo: "a", Digest: sha(manifest), AttachmentTags: attachmentTags}}
		return &wire.Expire{UntaggedBefore: minute(100), Manifests: names, Settings: &wire.SettingsMark{}}
	}
	deletion := func(one *wire.RepoDeletion) *wire.Deletion {
		one.Repo = "a"
		return &wire.Deletion{Settings: &wire.SettingsMark{}, Repos: []*wire.RepoDeletion{one}}
	}
	tagState := func(tag, manifest string, set int64) []*wire.TagState {
		return []*wire.TagState{{Tag: tag, Digest: sha(manifest), Set: set, ImageSet: set}}
	}
	withoutStamp := func(tag string) restoredRecord {
		return restoredRecord{key: repoKey("a", kindManifestTag, string(rawDigestOf("m")), tag)}
	}

	return []levelStory{
		{name: "what does not expire", steps: []any{
			pushed("a", "x"),
			imageOf("a", "child", nil, "x"),
			parent("a", "index", nil, "child"),
			referring(imageOf("a", "signature", nil), "index", "application/signature"),
			imageOf("a", "shared", []string{"attachment", "own"}),
			&wire.Expire{LinksBefore: minute(100), Links: namesOf("a", "x")},
			expiry("child"),
			expiry("signature"),
			edited(expiry("index"), func(op *wire.Expire) { op.UntaggedBefore = 0 }),
			expiry("index", "absent", "attachment"),
			changes(setTo("s", "v")),
			refusedStep{expiry("child")},
		}},
		{name: "what is not deleted", steps: []any{
			imageOf("a", "child", nil),
			parent("a", "index", []string{"v"}, "child"),
			parent("a", "index", []string{"w"}, "child"),
			refusedStep{deletion(&wire.RepoDeletion{Manifests: digestsOf("child")})},
			refusedStep{deletion(&wire.RepoDeletion{Manifests: digestsOf("index")})},
			refusedStep{deletion(&wire.RepoDeletion{Tags: tagState("v", "index", minute(2))})},
			refusedStep{droppedWith("a", "index")},
			refusedStep{droppedWith("a", "index", "vw")},
			changes(setTo("s", "v")),
			refusedStep{deletion(&wire.RepoDeletion{Tags: tagState("w", "index", minute(3))})},
			droppedWith("a", "index", "v", "w"),
		}},
		{name: "tags from before the history", steps: []any{
			imageOf("a", "m", []string{"v", "w"}),
			withoutStamp("v"),
			withoutStamp("w"),
			refusedStep{deletion(&wire.RepoDeletion{Tags: tagState("v", "m", 0)})},
			deletion(&wire.RepoDeletion{Tags: tagState("v", "m", minute(0))}),
		}},
		{name: "blobs that others still use", steps: []any{
			pushed("a", "x"),
			imageOf("a", "m", nil, "x", "x"),
			imageOf("a", "n", nil, "x"),
			dropped("a", "m"),
			imageOf("a", "m", nil, "x"),
			dropped("a", "n"),
			referring(imageOf("a", "m", nil, "x"), "subject", "application/sbom"),
			referring(imageOf("a", "m", nil, "x"), "subject", "application/sbom"),
			dropped("a", "m"),
		}},
		{name: "losses that are reported twice", steps: []any{
			placed(imageOf("a", "m", nil)),
			placed(imageOf("b", "m", nil)),
			refusedStep{lost("m", 2)},
			lost("m", 100),
			lost("m", 100),
		}},
		{name: "repeated deletions", steps: []any{
			pushed("a", "x"),
			pushed("a", "y"),
			imageOf("a", "m", nil, "x"),
			dropped("a", "m"),
			imageOf("a", "m", nil, "y"),
			dropped("a", "m"),
			undoableUnlink("a", "x"),
			cachedLink("a", "x"),
			undoableUnlink("a", "x"),
		}},
		{name: "what is not put back", steps: []any{
			pushed("a", "x"),
			pushed("a", "y"),
			imageOf("a", "m", []string{"v"}, "x"),
			imageOf("a", "n", []string{"w"}),
			dropped("a", "m"),
			untagged("a", "w"),
			imageOf("a", "other", []string{"w"}),
			undoableUnlink("a", "y"),
			lost("x", 100),
			lost("y", 100),
			refusedStep{&wire.Undelete{Repo: "a", Manifests: digestsOf("m")}},
			refusedStep{&wire.Undelete{Repo: "a", Blobs: digestsOf("y")}},
			refusedStep{&wire.Undelete{Repo: "a", Tags: tagState("v", "m", 0)}},
			refusedStep{&wire.Undelete{Repo: "a", Tags: tagState("w", "n", 0)}},
			refusedStep{&wire.Undelete{Repo: "a", Tags: []*wire.TagState{{Tag: "never"}}}},
			refusedStep{&wire.Undelete{Repo: "a", Manifests: []string{"no digest"}}},
			refusedStep{&wire.Undelete{Repo: strings.Repeat("r", 255), Blobs: digestsOf("y")}},
			refusedStep{&wire.Undelete{Repo: strings.Repeat("r", 256), Blobs: digestsOf("y")}},
			forgetting(&wire.DeletedName{Repo: "a", Tag: "never"}),
		}},
		{name: "the last tag can still be put back", steps: []any{
			imageOf("a", "m", []string{"v", "w"}),
			untagged("a", "v"),
			forgetting(&wire.DeletedName{Repo: "a", Tag: "v"}),
			dropped("a", "m"),
			forgetting(&wire.DeletedName{Repo: "a", Digest: sha("absent")}),
		}},
		{name: "forgotten tags go with the last image", steps: []any{
			imageOf("a", "m", []string{"u", "v", "w"}),
			untagged("a", "u"),
			untagged("a", "v"),
			forgetting(&wire.DeletedName{Repo: "a", Tag: "u"}, &wire.DeletedName{Repo: "a", Tag: "v"}),
			droppedForGood("a", "m"),
		}},
		{name: "limits of undeletion", steps: []any{
			refusedStep{&wire.Undelete{Repo: "a", Blobs: make([]string, 10_000)}},
			refusedStep{&wire.Undelete{Repo: "a", Blobs: make([]string, 10_001)}},
			forgetting(slices.Repeat([]*wire.DeletedName{{}}, 10_000)...),
			refusedStep{forgetting(slices.Repeat([]*wire.DeletedName{{}}, 10_001)...)},
		}},
	}
}

func listPromotionStories() []levelStory {
	promotion := func(manifests ...string) *wire.Promote {
		op := &wire.Promote{From: "a", To: "b"}
		for _, d := range digestsOf(manifests...) {
			op.Manifests = append(op.Manifests, &wire.PromotedManifest{Digest: d})
		}
		return op
	}
	changed := func(change func(*wire.Promote)) *wire.Promote { return edited(promotion("m"), change) }
	tagging := func(tags ...string) *wire.Promote {
		op := promotion("m")
		for _, tag := range tags {
			op.Manifests[0].Tags = append(op.Manifests[0].Tags, &wire.PromotedTag{Name: tag})
		}
		return op
	}
	sized := func(name string, size int64) *wire.Manifest {
		return edited(placed(imageOf("a", name, nil)), func(op *wire.Manifest) { op.Size = size })
	}
	longName := strings.Repeat("r", 255)

	return []levelStory{
		{name: "malformed promotions", steps: []any{
			imageOf("a", "m", nil),
			changed(func(op *wire.Promote) { op.To = longName }),
			changed(func(op *wire.Promote) { op.From = longName }),
			refusedStep{changed(func(op *wire.Promote) { op.To = longName + "r" })},
			refusedStep{changed(func(op *wire.Promote) { op.From = longName + "r" })},
			refusedStep{changed(func(op *wire.Promote) { op.Manifests = nil })},
			refusedStep{changed(func(op *wire.Promote) { op.Manifests[0].Digest = "no digest" })},
			refusedStep{changed(func(op *wire.Promote) { op.Blobs = []string{"no digest"} })},
			refusedStep{changed(func(op *wire.Promote) { op.Blobs = digestsOf(append([]string{"t0"}, numberedTags(33)...)...) })},
			tagging(strings.Repeat("t", 128)),
			refusedStep{tagging(strings.Repeat("t", 129))},
			refusedStep{tagging("v", "v")},
		}},
		{name: "promotion of what is lost", steps: []any{
			pushed("a", "x"),
			pushed("a", "y"),
			imageOf("a", "m", nil, "x", "y"),
			placed(imageOf("a", "large", nil)),
			pushed("a", "m"),
			lost("x", 100),
			lost("m", 100),
			lost("large", 100),
			refusedStep{promotion("large")},
			refusedStep{changed(func(op *wire.Promote) { op.Blobs = digestsOf("x") })},
			promotion("m"),
		}},
		{name: "limits of a promotion", steps: []any{
			sized("large", 8<<20-1),
			sized("one", 1),
			sized("two", 2),
			promotion("large", "one"),
			refusedStep{promotion("large", "two")},
			refusedStep{promotion(numberedTags(1000)...)},
			refusedStep{promotion(numberedTags(1001)...)},
		}},
	}
}
