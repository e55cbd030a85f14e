package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func writeReasons(t *testing.T, dir, text string) {
	t.Helper()
	t.Chdir(t.TempDir())
	if err := os.MkdirAll(filepath.Dir(reasonsPath(dir)), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(reasonsPath(dir), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestOnlySurvivorsWithAReasonAreHarmless(t *testing.T) {
	writeReasons(t, "node/disk", "Store.put a b: tuning: a buffer's size\r\n\nevict c d gone: equivalent: the callee checks it again\n")
	reasons, err := readReasons("node/disk")
	if err != nil {
		t.Fatal(err)
	}

	mutants := []*mutant{
		{id: "a", verdict: survived},
		{id: "b", verdict: caught, detail: "TestPut"},
		{id: "c", verdict: unreached},
		{id: "d", verdict: pending},
		{id: "e", verdict: survived},
	}
	reasons.markHarmless(mutants)

	var got []string
	for _, m := range mutants {
		got = append(got, fmt.Sprintf("%s (%s)", m.verdict, m.detail))
	}
	want := []string{
		"harmless (tuning: a buffer's size)",
		"caught (TestPut)",
		"harmless (equivalent: the callee checks it again)",
		"pending ()",
		"survived ()",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the verdicts are %q, want %q", got, want)
	}

	if outdated := reasons.listOutdated(mutants); !slices.Equal(outdated, []string{"gone"}) {
		t.Errorf("the outdated ids are %q, want only the one without a mutant", outdated)
	}
}

func TestLineWithoutIDOrReasonIsRefused(t *testing.T) {
	for _, line := range []string{"evict a", "evict a:", "evict a:  ", "evict: the callee checks it again"} {
		writeReasons(t, "mesh", line+"\n")
		if reasons, err := readReasons("mesh"); err == nil {
			t.Errorf("reading %q gives %v, want an error", line, reasons)
		}
	}
}
