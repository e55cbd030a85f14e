package sitelist

import (
	"cmp"
	"fmt"
	"reflect"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestEachChangeOfAnEntryReachesTheSite(t *testing.T) {
	for name, row := range map[string]struct {
		change   func(*Image)
		isHashed bool
	}{
		"repository": {func(i *Image) { i.Repo = "pos/menu" }, true},
		"digest":     {func(i *Image) { i.Digest = digest.FromString("2") }, true},
		"block":      {func(i *Image) { *i = i.MarkBlocked() }, true},
		"platforms":  {func(i *Image) { i.Platforms = []string{"linux/arm64"} }, true},
		"group":      {func(i *Image) { i.Group = "release" }, true},
		"fallback":   {func(i *Image) { i.FallbackTime = 1 }, false},
		"named":      {func(i *Image) { i.IsNamed = true }, false},
	} {
		base := listOf("a=1")
		next := listOf("a=1")
		row.change(&next.Images[0])
		next.Hash = next.ComputeHash()
		got, err := Patch(base, Diff(base, next))
		if !reflect.DeepEqual(got, next) || (next.Hash != base.Hash) != row.isHashed || next.Images[0].Equal(base.Images[0]) {
			t.Errorf("%s: %+v became %+v, %v", name, base, got, err)
		}
	}
}

// Sites of all versions verify the hash, so no field may leave it or change its place.
func TestTheHashOfAListStaysAsReleased(t *testing.T) {
	l := listOf("b=2", "a=1")
	l.Settings = Settings{Window: "22:00-06:00", TimeZone: "UTC", Rate: 1, Budget: 2, Every: 3, Resume: Resume{Centre: "mesh/1", Hash: "4"}}
	if got := l.ComputeHash(); got != "2aff7f52acccbfe49eea354471ebe772" || l.Images[0].Tag != "b" {
		t.Errorf("got %s of %v", got, l.Images)
	}
}

func TestAListWithoutDirectivesLiftsNoBlock(t *testing.T) {
	base := listOf("a=1")
	base.Directives = &Directives{Hash: "old"}
	for _, sent := range []*Directives{nil, {Hash: "new"}} {
		next := listOf("a=2")
		next.Directives = sent
		if got, err := Patch(base, next); got.Directives != cmp.Or(sent, base.Directives) || err != nil {
			t.Errorf("after %v: %v, %v", sent, got.Directives, err)
		}
	}
}

func TestAResumeCoversOneCentreAndOneSetOfImages(t *testing.T) {
	l := listOf("a=1")
	for resume, want := range map[Resume]string{
		{Centre: l.Centre, Hash: HashImages(l.Images)}: "true true",
		{Centre: l.Centre, Hash: HashImages(nil)}:      "true false",
		{Centre: "mesh/2", Hash: HashImages(l.Images)}: "false false",
	} {
		l.Settings.Resume = resume
		if got := fmt.Sprint(l.IsCentreResumed(), l.IsContentResumed()); got != want {
			t.Errorf("%+v: %s", resume, got)
		}
	}
}

func TestALineageRevealsAReturnToASnapshot(t *testing.T) {
	var full Lineage
	for i := range uint64(MaxRuns) {
		full = append(full, Run{fmt.Sprint(i), 10 + i})
	}
	for name, row := range map[string]struct {
		site, centre       Lineage
		descends, diverges bool
	}{
		"the first list":     {nil, Lineage{{"a", 5}}, true, false},
		"a restart":          {Lineage{{"a", 5}}, Lineage{{"a", 5}, {"b", 6}}, true, false},
		"a lagging node":     {Lineage{{"a", 5}}, Lineage{{"a", 4}}, false, false},
		"a shortened run":    {Lineage{{"a", 5}}, Lineage{{"a", 4}, {"b", 9}}, false, true},
		"a lost run":         {Lineage{{"a", 5}, {"b", 6}}, Lineage{{"a", 5}, {"c", 9}}, false, true},
		"before a full one":  {Lineage{{"a", 9}}, full, true, false},
		"within a full one":  {Lineage{{"a", 10}}, full, false, true},
		"before a short one": {Lineage{{"a", 9}}, full[1:], false, true},
	} {
		if row.centre.DescendsFrom(row.site) != row.descends || row.centre.DivergesFrom(row.site) != row.diverges {
			t.Errorf("%s: want descent %t, and divergence %t", name, row.descends, row.diverges)
		}
	}
}

func TestAWithdrawalNamesATagOrAnImageOfOneRepository(t *testing.T) {
	for withdrawn, want := range map[string]bool{"app:v1": true, "app@image": true, "app:v2": false, "app@other": false, "tool@image": false} {
		if got := (Grace{Withdrawn: []string{withdrawn}}).Withdraws(Name{"app", "v1"}, "image"); got != want {
			t.Errorf("%s: %t", withdrawn, got)
		}
	}
}
