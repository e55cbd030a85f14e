package compare

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

func TestDecide(t *testing.T) {
	for _, row := range []struct {
		name   string
		voters int
		rounds string // the sums of the members a, b, ... in each round; - abstains
		want   string // outvoted, unconfirmed and groups after the last round
	}{
		{"all agree", 3, "111", "[] [] []"},
		{"one abstains", 3, "11-", "[] [] []"},
		{"one differs", 3, "211", "[a] [] []"},
		{"two of five differ", 5, "12131", "[b d] [] []"},
		{"the findings are sorted", 7, "1111232", "[e f g] [] []"},
		{"also those of earlier rounds", 5, "21111 -1112 -111-", "[] [a e] []"},
		{"all differ", 3, "123", "[] [] [[a] [b] [c]]"},
		{"the largest group is no quorum", 5, "112--", "[] [] [[a b] [c]]"},
		{"a mesh of two", 1, "12", "[] [] [[a] [b]]"},
		{"half of the voters", 4, "112-1", "[] [] [[a b e] [c]]"},
		{"a bare majority", 3, "11122", "[d e] [] []"},
		{"agreement ends a tie", 3, "12- 11-", "[] [] []"},
		{"non-voters have copied a wrong leader", 3, "21122", "[] [] [[a d e] [b c]]"},
		{"a non-voter differs", 3, "1112", "[d] [] []"},
		{"repaired", 3, "211 111", "[] [] []"},
		{"silence confirms no repair", 3, "211 -11 -11", "[] [a] []"},
		{"a member alone confirms no repair", 3, "211 2--", "[] [a] []"},
		{"silence ends no tie", 3, "12- 1-1", "[] [] [[a] [b]]"},
		{"a third member ends a tie", 3, "12- 121", "[b] [] []"},
	} {
		ids := strings.Split("abcdefg", "")
		var v verdict
		for round := range strings.FieldsSeq(row.rounds) {
			sums := map[string]string{}
			for i, sum := range round {
				if sum != '-' {
					sums[ids[i]] = string(sum)
				}
			}
			v = decide(sums, ids[:row.voters], v)
		}
		if got := fmt.Sprint(v.Outvoted, v.Unconfirmed, v.Groups); got != row.want {
			t.Errorf("%s: got %s, want %s", row.name, got, row.want)
		}
	}
}

func TestRemovalEndsFindings(t *testing.T) {
	v := verdict{Index: 7, Outvoted: []string{"a"}, Unconfirmed: []string{"c"}, Groups: [][]string{{"a", "b"}, {"d"}}}
	for members, want := range map[string]string{
		"abcd": "{7 [a] [c] [[a b] [d]]}",
		"bd":   "{7 [] [] [[b] [d]]}",
		"ab":   "{7 [a] [] []}",
		"a":    "{7 [] [] []}",
	} {
		names := map[string]string{}
		for id := range strings.SplitSeq(members, "") {
			names[id] = "node-" + id
		}
		if got := fmt.Sprint(v.withoutRemoved(names)); got != want {
			t.Errorf("with the members %s the findings are %s, want %s", members, got, want)
		}
	}
}

func TestOtherVersionsAbstain(t *testing.T) {
	body := fmt.Appendf(nil, `{"step": "announce", "requestId": "x", "level": %d}`, state.FeatureLevel+1)
	if _, err := New(Config{}).Serve(t.Context(), body); !errors.Is(err, oci.ErrUnsupported) {
		t.Errorf("got %v", err)
	}
}

func TestRoundsBackOffWhileAMemberDiffers(t *testing.T) {
	c := New(Config{ID: "a", FirstDelay: time.Hour, Replace: func(error) { t.Error("replaced after a round that it has missed") }})
	for _, hours := range []time.Duration{1, 2, 4, 6, 6} {
		c.acceptVerdict("x", verdict{Outvoted: []string{"a"}})
		if c.delay != hours*time.Hour || c.isDue() {
			t.Errorf("the next round is in %v, want %d hours", c.delay, hours)
		}
	}
}

func TestOnlyACurrentVerdictReplacesMetadata(t *testing.T) {
	for name, row := range map[string]struct {
		round      string
		verdict    verdict
		isReplaced bool
	}{
		"outvoted":            {"x", verdict{Index: 5, Outvoted: []string{"a"}}, true},
		"another is":          {"x", verdict{Index: 5, Outvoted: []string{"b"}, Unconfirmed: []string{"a"}}, false},
		"in another round":    {"y", verdict{Index: 5, Outvoted: []string{"a"}}, false},
		"an outdated verdict": {"x", verdict{Index: 4, Outvoted: []string{"a"}}, false},
	} {
		isReplaced := false
		c := New(Config{ID: "a", Replace: func(cause error) { isReplaced = cause != nil }})
		c.acceptVerdict("w", verdict{Index: 5})
		if c.isDue() {
			t.Error("a round follows a clean one at once")
		}
		c.pending = &pendingHash{requestID: "x"}
		c.acceptVerdict(row.round, row.verdict)
		if isReplaced != row.isReplaced {
			t.Errorf("%s: replaced: %t", name, isReplaced)
		}
	}
}

// The hash of another round is of another index, and would get a healthy member outvoted.
func TestMemberAbstainsWithoutAHashOfTheRound(t *testing.T) {
	done := make(chan struct{})
	close(done)
	for pending, abstains := range map[*pendingHash]bool{nil: true, {requestID: "w", done: done}: true, {requestID: "x", done: done}: false} {
		c := New(Config{})
		c.pending = pending
		if _, err := c.awaitHash(t.Context(), "x"); (err != nil) != abstains {
			t.Errorf("with %+v: %v", pending, err)
		}
	}
}

func TestMemberAbstainsIfItsHashIsLate(t *testing.T) {
	c := New(Config{})
	c.pending = &pendingHash{requestID: "x"}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	if hash, err := c.awaitHash(ctx, "x"); err == nil {
		t.Errorf("an unfinished hash is returned as %+v, want an error", hash)
	}
}
