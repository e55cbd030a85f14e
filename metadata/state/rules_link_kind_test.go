package state

import (
	"bytes"
	"io"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

func TestLinkKinds(t *testing.T) {
	provisionally := func(l *wire.Link) *wire.Link { l.Provisional = true; return l }
	var (
		old, upgrade = founderOfLevel(LevelHistory), joined("1", "n1", "k1")
		push, pin    = pushed("a", "blob"), provisionally(pushed("a", "blob"))
		release      = &wire.Unlink{Repo: "a", Digest: sha("blob"), UnlessPermanent: true}
		move         = imageOf("a", "m", []string{"v1"})
	)
	upgrade.Level, move.Keep = LevelZones, []string{sha("blob")}
	r := newReplica(t)
	for _, row := range []struct {
		name     string
		ops      []any
		want     LinkKind
		isLinked bool
	}{
		{"a push", []any{old, upgrade, push}, LinkPermanent, true},
		{"a pin", []any{old, upgrade, pin}, LinkProvisional, true},
		{"a pin after a push", []any{old, upgrade, push, pin}, LinkPermanent, true},
		{"a push after a pin", []any{old, upgrade, pin, push}, LinkPermanent, true},
		{"a pushed manifest that uses a pin's link", []any{old, upgrade, pin, imageOf("a", "m", nil, "blob")}, LinkPermanent, true},
		{"a synced tag that moves", []any{old, upgrade, pin, move}, LinkPermanent, true},
		{"a pin before the level", []any{old, pin, move, upgrade}, LinkUnclassified, true},
		{"a pin of an older link", []any{old, push, upgrade, pin}, LinkUnclassified, true},
		{"the release of a pin", []any{old, upgrade, pin, release}, LinkUnclassified, false},
		{"the release of an older link", []any{old, pin, release}, LinkUnclassified, false},
		{"a release that a push overtakes", []any{old, upgrade, pin, push, release}, LinkPermanent, true},
		{"a client deletes the blob", []any{old, upgrade, push, unlinked("a", "blob")}, LinkUnclassified, false},
	} {
		r.wipe()
		for _, op := range row.ops {
			r.must(command(0, op))
		}
		kind, err := r.LinkKind("a", digest.FromString("blob"))
		must(t, err)
		_, isLinked, err := r.Blob("a", digest.FromString("blob"))
		must(t, err)
		hasKind, err := r.HasLinkOfKind("a", row.want)
		if kind != row.want || isLinked != row.isLinked || hasKind != isLinked || err != nil {
			t.Errorf("%s: kind %d, linked %v, found by kind %v, %v", row.name, kind, isLinked, hasKind, err)
		}
	}
	r.check(t, []any{old, upgrade, pin, release}, move, oci.ErrManifestBlobUnknown, 0)
	r.check(t, []any{old}, move, nil, 0)
}

// A backup carries the kinds. If it is restored below the level, the rules ignore them and write
// what an older member writes.
func TestLinkKindsInBackup(t *testing.T) {
	pin := pushed("a", "pinned")
	pin.Provisional = true
	source, target := newReplica(t), newReplica(t)
	for _, op := range []any{founderOfLevel(LevelZones), pin, pushed("a", "x"), pushed("a", "y"), imageOf("a", "m", nil, "x")} {
		source.must(command(0, op))
	}
	for _, level := range []uint32{LevelZones, LevelHistory} {
		target.wipe()
		target.must(command(0, founderOfLevel(level)))
		target.last++
		rewritten, err := target.Rewrite(bytes.NewReader(source.stream()), Position{Index: target.last, Term: 1})
		must(t, err)
		stream, err := io.ReadAll(rewritten)
		must(t, err)
		must(t, target.restore(stream))
		target.must(command(0, dropped("a", "m"))) // rewrites the link of x
		target.must(command(0, &wire.Unlink{Repo: "a", Digest: sha("y"), UnlessPermanent: true}))
		want := map[string]LinkKind{"pinned": LinkProvisional, "x": LinkPermanent, "y": LinkPermanent}
		if level < LevelZones {
			want["x"], want["y"] = LinkUnclassified, LinkUnclassified // y has no link
		}
		for name, want := range want {
			if kind, err := target.LinkKind("a", digest.FromString(name)); kind != want || err != nil {
				t.Errorf("level %d, %s: kind %d, %v; want %d", level, name, kind, err, want)
			}
		}
	}
}
