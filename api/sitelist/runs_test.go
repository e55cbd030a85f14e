package sitelist

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
)

func listRunIDs(n int) (ids []string) {
	for i := range n {
		ids = append(ids, fmt.Sprintf("%012x", i))
	}
	return ids
}

func TestBadNewsIsTheLastToLeaveFullRuns(t *testing.T) {
	// The counts are those of blocked, unready, ready and unknown images.
	for _, row := range []struct {
		counts, want [4]int
		omitted      int
	}{
		{[4]int{20, 30, 30, 20}, [4]int{20, 30, 30, 20}, 0},
		{[4]int{21, 1, 1, 1}, [4]int{20, 1, 1, 1}, 1},
		{[4]int{1, 1, 1, 98}, [4]int{1, 1, 1, 97}, 1},
		{[4]int{1, 1, 99, 1}, [4]int{1, 1, 98, 0}, 2},
		{[4]int{1, 100, 1, 1}, [4]int{1, 99, 0, 0}, 3},
		{[4]int{0, 100, 0, 0}, [4]int{0, 100, 0, 0}, 0},
		{[4]int{0, 0, 100, 0}, [4]int{0, 0, 100, 0}, 0},
		{[4]int{0, 0, 0, 100}, [4]int{0, 0, 0, 100}, 0},
	} {
		n := row.counts
		runs := Runs{Blocked: listRunIDs(n[0]), Unready: listRunIDs(n[1]), Ready: listRunIDs(n[2]), Unknown: listRunIDs(n[3])}.Limit()

		got := [4]int{len(runs.Blocked), len(runs.Unready), len(runs.Ready), len(runs.Unknown)}
		err := Report{Instance: "i", Runs: &runs, RunsHash: runs.ComputeHash()}.Check()
		if got != row.want || runs.Omitted != row.omitted || err != nil {
			t.Errorf("of %v there remain %v, %d are omitted (%v); want %v and %d", n, got, runs.Omitted, err, row.want, row.omitted)
		}
	}

	if got := (Runs{Ready: []string{"b", "a", "b"}}).Limit(); !slices.Equal(got.Ready, []string{"a", "b"}) || got.Omitted != 0 {
		t.Errorf("unsorted and repeated IDs give %+v, want each once and in order", got)
	}
}

// A centre shares runs between sites by their hash, so a field that it omitted would be taken from another site.
func TestEachFieldOfRunsChangesTheirHash(t *testing.T) {
	ids := listRunIDs(1)
	all := []Runs{{}, {Ready: ids}, {Unready: ids}, {Unknown: ids}, {Blocked: ids}, {Omitted: 1}, {IsPartial: true}}
	if n := reflect.TypeFor[Runs]().NumField(); len(all) != n+1 {
		t.Fatalf("Runs has %d fields, want a case for each", n)
	}

	if got, want := (Runs{Ready: ids}).ComputeHash(), digest.FromString("[000000000000] [] [] [] 0 false\n").Encoded()[:16]; got != want {
		t.Errorf("the hash is %s, want %s, which centres of other versions verify", got, want)
	}

	byHash := map[string]Runs{}
	for _, runs := range all {
		if other, exists := byHash[runs.ComputeHash()]; exists {
			t.Errorf("%+v has the hash of %+v, want another", runs, other)
		}
		byHash[runs.ComputeHash()] = runs
	}
}

func TestAReportHasOnlyWellFormedRuns(t *testing.T) {
	hashed := func(runs Runs) Report { return Report{Runs: &runs, RunsHash: runs.ComputeHash()} }
	bad := []string{"0123456789a"}
	for name, row := range map[string]struct {
		report  Report
		isValid bool
	}{
		"none":                   {Report{}, true},
		"only a hash":            {Report{RunsHash: "0123456789abcdef"}, true},
		"a short hash":           {Report{RunsHash: "0123456789abcde"}, false},
		"the ID of a digest":     {hashed(Runs{Ready: []string{RunID(digest.FromString("1"))}}), true},
		"another hash":           {Report{Runs: &Runs{}, RunsHash: "0123456789abcdef"}, false},
		"too many in all":        {hashed(Runs{Ready: listRunIDs(100), Unknown: listRunIDs(1)}), false},
		"too many blocked":       {hashed(Runs{Blocked: listRunIDs(21)}), false},
		"a negative count":       {hashed(Runs{Omitted: -1}), false},
		"a malformed ready ID":   {hashed(Runs{Ready: bad}), false},
		"a malformed unready ID": {hashed(Runs{Unready: bad}), false},
		"a malformed unknown ID": {hashed(Runs{Unknown: bad}), false},
		"a malformed blocked ID": {hashed(Runs{Blocked: bad}), false},
	} {
		row.report.Instance = "i"
		if err := row.report.Check(); (err == nil) != row.isValid {
			t.Errorf("%s: the check gives %v, want valid: %t", name, err, row.isValid)
		}
	}
}

func TestOnlyImagesAndMachinesInOrderLeaveTheProblemsAsTheyAre(t *testing.T) {
	before := RunningSummary{Images: 9, Held: 4, Blocked: 1, Pending: 2, Machines: 3, UsingMesh: 1, Bypassing: 1}
	for name, row := range map[string]struct {
		change   func(*RunningSummary)
		isSame   bool
		unstored int
	}{
		"a stored image":      {func(s *RunningSummary) { s.Images, s.Held = 10, 5 }, true, 2},
		"a good machine":      {func(s *RunningSummary) { s.Machines, s.UsingMesh = 4, 2 }, true, 2},
		"an unstored image":   {func(s *RunningSummary) { s.Images++ }, false, 3},
		"an unknown machine":  {func(s *RunningSummary) { s.Machines++ }, false, 2},
		"a bypassing machine": {func(s *RunningSummary) { s.Bypassing++ }, false, 2},
		"a blocked image":     {func(s *RunningSummary) { s.Blocked++ }, false, 1},
		"too many pending":    {func(s *RunningSummary) { s.Pending = 9 }, false, 0},
	} {
		after := before
		row.change(&after)
		if isSame := after.HasSameProblems(before); isSame != row.isSame || after.CountUnstored() != row.unstored {
			t.Errorf("%s: same problems: %t, unstored: %d; want %t and %d", name, isSame, after.CountUnstored(), row.isSame, row.unstored)
		}
	}

	one := RunningSummary{Machines: 1, UsingMesh: 1}
	if one.HasSameProblems(RunningSummary{}) || (RunningSummary{}).HasSameProblems(one) || !one.HasSameProblems(one) {
		t.Error("the silence of the last machine is no new problem, want it to be one")
	}
}

func TestRunDetailsAreShortPrintableAndAbsentFromAHealthyReport(t *testing.T) {
	long := strings.Repeat("\x1b", 2*MaxMessageBytes)
	details := RunDetails{Silence: long, BlockedPods: slices.Repeat([]string{long}, 9), Causes: []RunCause{{ID: long}}}
	for _, id := range listRunIDs(2 * maxRunCauses) {
		details.Causes = append(details.Causes, RunCause{ID: id, Text: long})
	}

	body, _ := json.Marshal(Report{RunDetails: details}.Trim())
	healthy, _ := json.Marshal(Report{}.Trim())

	if len(body) > 4<<10 || strings.Contains(string(body), "u001b") || strings.Contains(string(healthy), "runDetails") {
		t.Errorf("the reports are %s and %s, want at most 4 KiB of printable text, and no details in the second", body, healthy)
	}
}
