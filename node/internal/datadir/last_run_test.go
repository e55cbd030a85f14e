package datadir

import "testing"

func TestEachRecoverySinceTheLastRunIsNoticed(t *testing.T) {
	const addr = "192.0.2.1:7000"
	f := newMemberDir(t)
	run := func() error { return f.SaveLastRun(addr) }

	for _, step := range []struct {
		what        string
		do          func() error
		isRecovered bool
	}{
		{"the first run", run, false},
		{"a recovery", func() error { return f.saveRecovery(LogPosition{Epoch: 1}) }, true},
		{"the second run", run, false},
		{"a second recovery", func() error { return f.saveRecovery(LogPosition{Epoch: 2}) }, true},
		{"the third run", run, false},
	} {
		requireSuccess(t, step.do())

		got, isRecovered := f.LoadLastRun()

		if got != addr || isRecovered != step.isRecovered {
			t.Errorf("after %s, the last run was at %q, recovered: %t; want %q and %t", step.what, got, isRecovered, addr, step.isRecovered)
		}
	}
}
