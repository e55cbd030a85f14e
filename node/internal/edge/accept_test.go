package edge

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// parseList reads a list of the centre c/1 and its options from these words:
//
//	a:v=1    an entry with the image 1    #5       the index          runs=x1,y2  the lineage
//	!1       a block of that image        c/2      another centre     scope=s     the scope
//	-a:v     a withdrawn tag              resumed  and also paused, silent (without directives), grace, bundle, older and base
//	-a@1     a deleted image
func parseList(text string) (list sitelist.List, opts ApplyOptions) {
	list = sitelist.List{Format: sitelist.Format, Centre: "c/1", Grace: &sitelist.Grace{}, Directives: &sitelist.Directives{Hash: "0123456789abcdef"}}
	words := strings.Fields(text)
	for _, word := range words {
		switch name, value, _ := strings.Cut(word, "="); {
		case word[0] == '#':
			list.Index = uint64(word[1] - '0')
		case word[0] == '!':
			list.Directives.Blocks = append(list.Directives.Blocks, sitelist.Block{Digest: newImage(word[1:]).Digest, Reason: word[1:]})
		case word[0] == '-' && word[2] == '@':
			list.Grace.Deleted = append(list.Grace.Deleted, word[1:3]+newImage(word[3:]).Digest.String())
		case word[0] == '-':
			list.Grace.Withdrawn = append(list.Grace.Withdrawn, word[1:])
		case strings.HasPrefix(word, "c/"), strings.HasPrefix(word, "d/"):
			list.Centre = word
		case name == "runs":
			for run := range strings.SplitSeq(value, ",") {
				list.Lineage = append(list.Lineage, sitelist.Run{ID: run[:1], Index: uint64(run[1] - '0')})
			}
		case name == "scope":
			opts.Scope = value
		case value != "":
			list.Images = append(list.Images, newImage(value).as(expandSignatureTag(name)))
		case word == "resumed":
			list.Settings.Resume = sitelist.Resume{Centre: list.Centre, Hash: sitelist.HashImages(list.Images)}
		case word == "paused":
			list.Settings = list.Settings.WithPause()
		case word == "silent":
			list.Directives = nil
		case word == "grace":
			list.Grace.Period = sitelist.DefaultGrace
		}
	}
	sitelist.SortImages(list.Images)
	list.Hash = list.ComputeHash()
	opts.Offline = slices.Contains(words, "bundle")
	opts.AllowOlder = slices.Contains(words, "older")
	opts.IsBase = slices.Contains(words, "base")
	return list, opts
}

// expandSignatureTag replaces the tag sig with that of a signature of the image 1.
func expandSignatureTag(name string) string {
	return strings.Replace(name, ":sig", ":"+oci.ReferrersTag(newImage("1").Digest)+".sig", 1)
}

// acceptInTurn gives a new ledger the lists of a script, which semicolons separate. Each tag switches as soon as it may. It
// returns the scope of the last list.
func acceptInTurn(t *testing.T, script string) (l *ledger, last *scope, isOlder bool) {
	l, _, _ = decodeLedger(nil)
	readWanted := func(name sitelist.Name) (digest.Digest, error) { return l.Tags[name.String()].Wanted, nil }
	for text := range strings.SplitSeq(script, ";") {
		list, opts := parseList(text)
		var err error
		isOlder, err = l.acceptWithDirectives(list, opts, readWanted, time.Time{})
		if err := cmp.Or(err, l.recordSwitchedTags(readWanted, time.Time{})); err != nil {
			t.Fatal(err)
		}
		l.compactDropped()
		last = l.Scopes[opts.Scope]
	}
	return l, last, isOlder
}

func TestAListIsHeldUnlessItsCentreMayChangeTheTags(t *testing.T) {
	t.Parallel()
	const replaced = "#5 a:v=1; c/2 a:v=2 resumed; "
	for name, row := range map[string]struct{ script, want string }{
		"an older list":                    {"#5 a:v=2; #4 a:v=1", "older"},
		"an older list that is allowed":    {"#5 a:v=2; #4 a:v=1 older", ""},
		"the index was lowered on purpose": {"#5 a:v=1; #3 a:v=1 older; #4 a:v=2", ""},
		"older than a held list":           {"a:v=1; c/2 #5 a:v=2; c/2 #4 a:v=3", "older"},
		"older than the followed list":     {"#5 a:v=2; c/2 a:v=3; #4 a:v=1", "older"},
		"each centre has its own indexes":  {"#5 a:v=1; c/2 #1 a:v=1; c/2 #2 a:v=2", ""},
		"another centre adds a tag":        {"a:v=1; c/2 a:v=1 a:w=2", ""},
		"it moves a tag":                   {"a:v=1; c/2 a:v=2; c/2 a:v=2", "centre"},
		"it removes a tag":                 {"a:v=1 a:w=2; c/2 a:v=1", "centre"},
		"it removes a signature":           {"a:v=1 a:sig=2; c/2 a:v=1", ""},
		"it lacks another scope's tag":     {"scope=s b:v=1; a:v=1; c/2 a:v=1", ""},
		"a resume in a bundle":             {"a:v=1; c/2 a:v=2 resumed bundle", "centre"},
		"a replaced centre is resumed":     {replaced + "#6 a:v=3 resumed", ""},
		"in a list that is no newer":       {replaced + "#5 a:v=3 resumed", "centre"},
		"and then paused":                  {replaced + "#6 a:v=3 resumed paused", "centre"},
		"in a harmless bundle":             {replaced + "#6 a:v=2 resumed bundle; #7 a:v=3", "centre"},
		"it is allowed by hand":            {replaced + "#6 a:v=3 older; #7 a:v=4", ""},
		"a third centre is resumed":        {replaced + "c/3 a:v=3 resumed", ""},
		"the centre restarts":              {"runs=x1 a:v=1; runs=x1,y2 a:v=2", ""},
		"it returns to a snapshot":         {"#5 runs=x5 a:v=2; #6 runs=x1,y6 a:v=1 resumed", "centre"},
		"and changes nothing":              {"#5 runs=x5 a:v=2; #2 runs=x1,y2 a:v=2", "centre"},
		"and is allowed by hand":           {"runs=x5 a:v=2; runs=x1,y6 a:v=1 older; runs=x1,y7 a:v=3", ""},
		"and starts a branch":              {"runs=x5 a:v=2; c/1+y runs=x1,y6 a:v=1 resumed", ""},
		"and forgets the branch":           {"a:v=1; c/1+y a:v=2 resumed; #6 a:v=3 resumed", "centre"},
		"a bundle from before the branch":  {"a:v=1; c/1+y a:v=1; a:v=1 bundle", ""},
		"another scope after a snapshot":   {"scope=s runs=x5 a:v=2; runs=x1,y6 a:v=1", "centre"},
		"the same tag from another centre": {"scope=s c/2 a:v=1; a:v=1", ""},
		"it is moved after a resume":       {"scope=s c/2 a:v=1; a:v=2 resumed", ""},
		"a failover has lost nothing":      {"runs=x5 a:v=1; c/2 runs=x5,y7 a:v=2", ""},
		"the site is a release behind":     {"runs=x3 a:v=1; c/2 runs=x5,y7 a:v=3", ""},
		"it has lost the site's release":   {"runs=x5 a:v=2; c/2 runs=x4,y7 a:v=1", "centre"},
		"it has lost the site's run":       {"runs=x3,z5 a:v=2; c/2 runs=x3,y7 a:v=1", "centre"},
		"the site knows no lineage":        {"a:v=2; c/2 runs=x5,y7 a:v=1", "centre"},
		"the site's run is too old":        {"runs=x1 a:v=2; c/2 runs=" + strings.Repeat("y7,", sitelist.MaxRuns) + "z8 a:v=1", "centre"},
		"a backup in another mesh":         {"runs=x5 a:v=2; d/1 runs=x6,y7 a:v=1", "centre"},
		"a failover, and then a branch":    {"runs=x5 a:v=2; c/2+y runs=x5,y7 a:v=1", "centre"},
		"the old zone answers again":       {"runs=x5 a:v=1; c/2 runs=x5,y7 a:v=2; runs=x8 a:v=1", "centre"},
		"another scope after a failover":   {"scope=s #5 runs=x5 a:v=1; c/2 #7 runs=x5,y7 a:v=2", ""},
		"and after a lost release":         {"scope=s #5 runs=x5 a:v=2; c/2 #7 runs=x4,y7 a:v=1", "centre"},
		"most tags go after a failover":    {"runs=x5 a:v=1 b:v=1 c:v=1; c/2 runs=x5,y7 a:v=1", "removal"},
		"half of the tags go":              {"a:v=1 b:v=1; a:v=1", ""},
		"most of them go":                  {"a:v=1 b:v=1 c:v=1; a:v=1 a:w=1 a:x=1", "removal"},
		"signatures do not count":          {"a:v=1 b:v=1 b:sig=2; a:v=1", ""},
	} {
		_, last, isOlder := acceptInTurn(t, row.script)
		got := string(last.Hold)
		if isOlder {
			got = "older"
		}
		if got != row.want {
			t.Errorf("%s: got %q, want %q", name, got, row.want)
		}
	}
}

func TestOnlyANewerListOfItsCentreLiftsABlock(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{
		"#1 !x !y; #2 !y":                 "y",
		"#1 !x; #1":                       "",
		"#1 !x; #2 silent":                "x",
		"#2 !x; #1 !y bundle":             "x",
		"#2 !x; #1 !y":                    "xy",
		"#2 !x; #1 !y bundle older":       "xy",
		"#3 !x; #1 older; #2 older":       "x",
		"#2 !x; #1 older; #3":             "",
		"#2 a:v=2 !x; #1 a:v=1 !y":        "x",
		"!x; c/2 silent; c/2":             "x",
		"!x; c/2; c/2 !x; c/2":            "",
		"#5 !x; c/2 #1 !y bundle; c/2 #2": "x",
		"runs=x5 !x; runs=x1,y6 older":    "x",
		"a:v=1; c/2 a:v=2 !x; c/2 a:v=2":  "x",
		"#5 !x; c/2 #1 !y bundle":         "xy",
		"!x; c/2 !y; c/3":                 "xy",
		"runs=x5 !x; c/2 runs=x5,y7":      "",
		"runs=x5 !x; c/2 runs=x4,y7":      "x",

		"scope=t #2; scope=s #1 !x":                          "",
		"scope=t #1; scope=s #1 !x":                          "x",
		"scope=t #2 silent; scope=s #1 !x":                   "x",
		"scope=t #2 c/2; scope=s #1 !x":                      "x",
		"scope=t #2; scope=s c/2 a:v=1; scope=s #1 a:v=2 !x": "x",
	} {
		l, last, _ := acceptInTurn(t, script)
		got := ""
		for _, b := range l.findNewestOfSameLog(last).listBlocks() {
			got += b.Reason
		}
		if got != want {
			t.Errorf("%s: %q is blocked, want %q", script, got, want)
		}
	}
}

func TestOnlyAFollowedListWithdrawsTagsAndImages(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]string{ // whether a:v is withdrawn, the images to delete, and the passes that are due
		"a:v=1; a:w=2 -a:v; a:w=2 -a:v":            "true 0 1",
		"a:v=1; c/2 a:w=2 -a:v":                    "false 0 0",
		"a:v=1; a:w=2 -a:v; a:v=1":                 "false 0 1",
		"a:v=1; a:v=2 -a@1; a:v=2 -a@1":            "false 1 1",
		"a:v=1; a:v=2; a:v=3; a:v=3 -a@1 -a@9":     "false 1 1",
		"a:v=1; a:w=2 -a@1":                        "false 0 1",
		"a:v=1; a:v=2; c/2 a:v=3 -a@1; a:v=2":      "false 0 0",
		"a:v=1; a:v=2; -a@1":                       "false 0 1",
		"a:v=1; a:v=2; b:v=1 resumed -a@1":         "false 1 1",
		"a:v=1; a:v=2; scope=s b:v=1 bundle -a@1":  "false 0 0",
		"scope=s a:v=1; scope=s a:v=2 bundle -a@1": "false 1 1",
		"scope=s a:v=1; scope=s a:w=2 bundle -a:v": "true 0 1",
	} {
		l, last, _ := acceptInTurn(t, script)
		if got := fmt.Sprint(l.Tags["a:v"].IsWithdrawn, len(l.listDeletedUntagged()), last.Withdrawals); got != want {
			t.Errorf("%s: got %s, want %s", script, got, want)
		}
	}
}

func TestTheOldestScopeOfBundlesMakesRoom(t *testing.T) {
	t.Parallel()
	script := "#1 own:v=1; scope=old #2 old:v=1"
	for i := range maxScopes - 1 {
		script += fmt.Sprintf("; scope=%c%d #3 a:v%[2]d=1", "az"[i%2], i)
	}
	l, _, _ := acceptInTurn(t, script)
	if len(l.Scopes) != maxScopes || len(l.Tags) != maxScopes || l.Scopes["old"] != nil || l.Tags["old:v"] != nil || len(l.Dropped) > 0 {
		t.Errorf("scopes %v, tags %v, dropped %v", slices.Sorted(maps.Keys(l.Scopes)), slices.Sorted(maps.Keys(l.Tags)), l.Dropped)
	}
}

func TestAListIsNotAcceptedWhileATagCannotBeRead(t *testing.T) {
	t.Parallel()
	s := newSiteState("a:v=1,wanted=2", "")
	s.applier.cfg.Catalog = unreadableTags{s}
	list, opts := parseList("scope=s a:v=3")

	if _, err := s.applier.acceptWithRecalls(t.Context(), s.ledger, list, opts, time.Time{}); err == nil {
		t.Error("the list is accepted, want the error of the read")
	}
}

func TestARecallPassesOnlyTheHoldOfItsOwnList(t *testing.T) {
	t.Parallel()
	l, last, _ := acceptInTurn(t, "a:v=1; c/2 a:v=2")
	last.RecalledGroups = []string{"a:v"}
	list, opts := parseList("c/2 a:v=3")

	_, err := l.acceptList(list, opts, nil, time.Time{})

	if wanted := l.Tags["a:v"].Wanted; wanted != "" || err != nil {
		t.Errorf("after the next held list, the tag awaits %q, %v; want nothing", wanted, err)
	}
}

func TestTheFirstOfEquallyOldScopesIsForgotten(t *testing.T) {
	t.Parallel()
	l := &ledger{Scopes: map[string]*scope{"": {}, "v1": {}, "v2": {}}}

	l.forgetOldestScope()

	if got, want := slices.Sorted(maps.Keys(l.Scopes)), []string{"", "v2"}; !slices.Equal(got, want) {
		t.Errorf("the scopes %q remain, want %q", got, want)
	}
}
