package sitelist

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
)

func newBlock(n int) Block {
	return Block{Digest: digest.FromString(fmt.Sprint(n)), Reason: "CVE", Added: time.Unix(int64(n), 0)}
}

// Centres and sites of different versions compare these marks.
func TestAMarkNamesOneBlockOfOneCentre(t *testing.T) {
	b := newBlock(1)
	text := fmt.Sprintf("mesh/1 %s 1000000000", b.Digest)
	want := digest.FromString(text).Encoded()[:16]
	again := b
	again.Added = b.Added.Add(time.Nanosecond)

	for name, row := range map[string]struct {
		mark    string
		isEqual bool
	}{
		"its centre":        {b.Mark("mesh/1"), true},
		"a branch":          {b.Mark("mesh/1+run"), true},
		"a restored centre": {b.Mark("mesh/2"), false},
		"blocked again":     {again.Mark("mesh/1"), false},
	} {
		if (row.mark == want) != row.isEqual {
			t.Errorf("%s: the mark is %s; want it equal to %s: %t", name, row.mark, want, row.isEqual)
		}
	}
	if b.ID() != b.Mark("") || b.ID() == again.ID() {
		t.Errorf("two blocks of an image have the IDs %s and %s, want their marks without a centre", b.ID(), again.ID())
	}
}

func TestAMarkedEntryKeepsItsReleasedText(t *testing.T) {
	good := Image{Referrers: "0123456789abcdef", Selected: []string{"a"}}
	if good.GetMark() != 0 || good.IsBlocked() {
		t.Errorf("an entry with referrers has the mark %d, want none", good.GetMark())
	}
	for mark, text := range map[Mark]string{MarkBlocked: "blocked", MarkReplaced: "replaced", MarkRetired: "retired"} {
		got := good.WithMark(mark)
		if got.Referrers != text || got.Selected != nil || got.GetMark() != mark || !got.IsBlocked() {
			t.Errorf("the mark %d gives %+v, want %q and no selected referrers", mark, got, text)
		}
	}
	if got := good.MarkBlocked().GetMark(); got != MarkBlocked {
		t.Errorf("MarkBlocked gives the mark %d, want the lowest", got)
	}
}

func TestAReportConfirmsTheNewestBlocksAndNamesTheOldestLostOnes(t *testing.T) {
	for _, row := range []struct{ blocks, firstMark, lost int }{{0, 0, 0}, {4, 0, 4}, {8, 0, 4}, {9, 1, 4}} {
		list := List{Centre: "mesh/1", Directives: &Directives{Hash: "0123456789abcdef"}}
		want := Report{Instance: "i", Directives: list.Directives.Hash}
		for n := range row.blocks {
			withParts := newBlock(n)
			withParts.Parts = []digest.Digest{digest.FromString("part")}
			list.Directives.Blocks = append(list.Directives.Blocks, withParts)
			if n >= row.firstMark {
				want.Blocks = append(want.Blocks, withParts.Mark("mesh/1"))
			}
			if n < row.lost {
				want.LostBlocks = append(want.LostBlocks, newBlock(n))
			}
		}

		earlier := Report{Instance: "i", Blocks: []string{"earlier"}, LostBlocks: []Block{newBlock(99)}}
		got := earlier.WithDirectives(list, list.Directives.Blocks...)

		if !reflect.DeepEqual(got, want) || got.Check() != nil {
			t.Errorf("with %d blocks the report is %+v (%v), want %+v", row.blocks, got, got.Check(), want)
		}
	}
}

func TestLimitsOfBlocks(t *testing.T) {
	withReason := func(reason string) []Block {
		b := newBlock(1)
		b.Reason = reason
		return []Block{newBlock(0), b}
	}
	withParts := func(n int, part digest.Digest) []Block {
		b := newBlock(1)
		b.Parts = slices.Repeat([]digest.Digest{part}, n)
		return []Block{newBlock(0), b}
	}
	part := digest.FromString("part")

	for name, row := range map[string]struct {
		blocks  []Block
		isValid bool
	}{
		"the most digests":      {withParts(998, part), true},
		"one more":              {withParts(999, part), false},
		"a malformed part":      {withParts(1, "sha256:0"), false},
		"a malformed digest":    {[]Block{{Digest: "sha256:0", Reason: "CVE"}}, false},
		"the longest reason":    {withReason(strings.Repeat("é", 100)), true},
		"a longer one":          {withReason(strings.Repeat("x", 201)), false},
		"only spaces":           {withReason("  "), false},
		"invalid UTF-8":         {withReason("a\xff"), false},
		"a control character":   {withReason("a\nb"), false},
		"a change of direction": {withReason("a\u202eb"), false},
		"a line separator":      {withReason("a\u2028b"), false},
		"a paragraph separator": {withReason("a\u2029b"), false},
	} {
		if err := CheckBlocks(row.blocks); (err == nil) != row.isValid {
			t.Errorf("%s: the check gives %v, want valid: %t", name, err, row.isValid)
		}
	}
}

func TestOnlyABlockedImageCanLackAReplacement(t *testing.T) {
	d := digest.FromString("1")
	bad := Image{Repo: "app", Tag: "v2", Digest: digest.FromString("2")}.MarkBlocked()
	for name, good := range map[string]Image{
		"a named tag":             {Repo: "app", Tag: "v1", Digest: d, IsNamed: true},
		"a tag of its own digest": {Repo: "app", Tag: "sha256-" + d.Encoded(), Digest: d},
	} {
		if got := (List{Images: []Image{good, bad}}).ListUnreplaced(); len(got) > 0 {
			t.Errorf("beside %s, %+v lack a replacement, want none", name, got)
		}
	}
}
