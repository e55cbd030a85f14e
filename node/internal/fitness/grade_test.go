package fitness

import "testing"

func TestGradesKeepTheirNumbersOnTheWire(t *testing.T) {
	got := [...]Grade{Fit, Slow, NoPushes, Stale, Unusable, Unready}
	if want := [...]Grade{0, 10, 20, 30, 40, 50}; got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Each character is a sample, or the state after that sample. A and B are two faults of one grade.
func TestFaultIsSustainedOnceFrequentAndUntilItPauses(t *testing.T) {
	faults := map[byte]Fault{'.': {}, 's': {Slow, "slow"}, 'A': {Stale, "no leader"}, 'B': {Stale, "broken links"}, 'U': {Unusable, "no login"}}
	for name, row := range map[string]struct{ samples, sustained, worst string }{
		"a short fault":        {"AAAAA..........", "...............", "AAAAAAAAAAAAAA."},
		"a long fault":         {"AAAAAA.....", ".....AAAA..", "AAAAAAAAAAA"},
		"every second sample":  {"A.A.A.A.A.A.", "............", "AAAAAAAAAAAA"},
		"six of ten samples":   {"AA.A.A.A.A", ".........A", "AAAAAAAAAA"},
		"short pauses":         {"AAAAAA...A...A...", ".....AAAAAAAAAAAA", "AAAAAAAAAAAAAAAAA"},
		"a fault gets worse":   {"sssAAAAAA", ".....sssA", "sssAAAAAA"},
		"a fault gets lighter": {"AAAAAAssss", ".....AAAAs", "AAAAAAAAAA"},
		"the reason changes":   {"AAAAAABB", ".....ABB", "AAAAAAAA"},
		"a short worse fault":  {"AAAAAABU", ".....ABB", "AAAAAAAU"},
	} {
		var s series
		for i := range len(row.samples) {
			s.add(faults[row.samples[i]])
			if s.sustained != faults[row.sustained[i]] || s.findWorstGrade() != faults[row.worst[i]].Grade {
				t.Errorf("%s: after %s, the fault is %v, and the worst grade %d", name, row.samples[:i+1], s.sustained, s.findWorstGrade())
			}
		}
	}
}
