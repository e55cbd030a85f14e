package reach

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// viewWithDelays returns a view whose members have these milliseconds of one kind. -2 stands for a member
// that went down while it was slow.
func viewWithDelays(kind DelayKind, millis ...int) View {
	var members []Member
	for i, ms := range millis {
		var delays Delays
		delays[kind] = time.Duration(max(ms, 0)) * time.Millisecond
		if ms == -2 {
			delays[kind] = time.Second
		}
		members = append(members, Member{ID: fmt.Sprint(i), IsUp: ms != -2, Report: appendDelays("", delays, 100)})
	}
	return newView(members)
}

func TestFindOutliers(t *testing.T) {
	for _, c := range []struct {
		name   string
		millis []int
		want   string
	}{
		{"healthy", []int{1, 2, 3}, ""},
		{"one of three", []int{5, 1000, 5}, "1"},
		{"one of two", []int{300, 5}, "0"},
		{"two of five", []int{1000, 5, 5, 600, 5}, "03"},
		{"a hard disk among SSDs", []int{200, 1, 1}, ""},
		{"all slow", []int{1000, 1000, 1000}, ""},
		{"most slow", []int{1000, 1000, 5}, ""},
		{"a busy mesh", []int{900, 130, 250}, ""},
		{"far worse than a busy mesh", []int{60_000, 130, 250}, "0"},
		{"alone", []int{1000}, ""},
		{"down", []int{-2, 5, 5}, ""},
	} {
		for kind := range delayKinds {
			got := ""
			for _, o := range findOutliers(viewWithDelays(kind, c.millis...), nil, time.Now(), 0) {
				got += o.ID
				if o.Kind != kind || !strings.Contains(o.Describe("x"), kind.String()) {
					t.Errorf("%s, %v: %s", c.name, kind, o.Describe("x"))
				}
			}
			if got != c.want {
				t.Errorf("%s, %v: got %q, want %q", c.name, kind, got, c.want)
			}
		}
	}
}

func TestOutliersMustLast(t *testing.T) {
	var outliers []Outlier
	start := time.Now()
	for second, others := range []int{0, 0, 1000, 0, 0, 0, 0} {
		outliers = findOutliers(viewWithDelays(DiskDelay, 1000, others, others), outliers, start.Add(time.Duration(second)*time.Second), 3*time.Second)
		if isNamed := len(outliers) > 0 && outliers[0].isSustained; isNamed != (second == 6) {
			t.Errorf("second %d: %+v", second, outliers)
		}
	}
}

func TestPausesAreNotBlamedOnTheLink(t *testing.T) {
	m := Monitor{outliers: []Outlier{
		{ID: "a", Kind: LinkDelay, isSustained: true},
		{ID: "b", Kind: LinkDelay, isSustained: true},
		{ID: "a", Kind: ProcessDelay, isSustained: true},
	}}
	if got := m.Outliers(); len(got) != 2 || got[0].ID != "b" || got[1].Kind != ProcessDelay {
		t.Errorf("got %+v", got)
	}
}
