package main

import (
	"os"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
)

func TestDrainSaysOnceWhatItWaitsFor(t *testing.T) {
	var out strings.Builder
	member := admin.MemberStatus{ID: "1", Name: "a", State: "up", Standing: "draining"}
	w := &drainWatch{member: member, out: &out, bar: progress.On(os.Stderr)}
	defer w.bar.End()
	s := admin.Status{Members: []admin.MemberStatus{member}, Warnings: []admin.Warning{
		{Code: "drain-waiting", Node: "b", Message: "another drain"}, {Code: "drain-waiting", Node: "a", Message: "no room on c"},
	}}
	for range 30 {
		if left, err := w.handleStatus(s); left || err != nil {
			t.Fatal(left, err)
		}
	}
	if want := "a: draining\na: no room on c\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}
