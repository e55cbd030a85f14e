package datadir

import "testing"

func TestRunningNodeGivesUpOnlyTheAcceptedChanges(t *testing.T) {
	member := foundMesh(t)
	if _, isWaiting := FindWaitingNode(member.Root); isWaiting {
		t.Error("a healthy member counts as waiting")
	}
	if _, isWaiting := FindWaitingNode(t.TempDir()); isWaiting {
		t.Error("an empty directory counts as waiting")
	}

	f := copyAfter(t, member, fence, compared(Comparison{Ahead: newerPush}))
	_, err := f.PrepareToStart(true, false, discard)
	requireSuccess(t, err)
	expectWaiting := func(when string, want bool) {
		t.Helper()
		requireSuccess(t, f.ApplyAcceptedLoss())
		if got := f.CurrentState().MustKeepChanges; got != want {
			t.Fatalf("%s, the node waits: %t, want %t", when, got, want)
		}
	}
	expectWaiting("without a command", true)

	other := f.CurrentState().LastChange
	other.Index--
	requireSuccess(t, f.writeJSON(acceptedLossFile, other))
	expectWaiting("after the loss of another log was accepted", true)

	waiting, isWaiting := FindWaitingNode(f.Root)
	if !isWaiting || waiting.PlanRejoin().Lost.Images != 1 {
		t.Fatalf("the command finds a waiting node: %t, want one with a push", isWaiting)
	}
	before := f.CurrentState()
	_, err = waiting.AcceptLoss(discard)
	requireSuccess(t, err)
	expectWaiting("after the loss was accepted", false)

	requireSuccess(t, f.save(before))
	expectWaiting("at a second recovery of the same log", true)
}
