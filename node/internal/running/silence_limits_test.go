package running

import (
	"fmt"
	"testing"
	"time"
)

func newMachineReport(id machineID, expected int, received time.Time) *report {
	return &report{machineState: machineState{machineID: id, Expected: expected}, received: received}
}

func newMeshView(reports ...*report) meshView {
	view := meshView{reports: map[machineID]*report{}}
	for _, r := range reports {
		view.reports[r.machineID] = r
	}
	return view
}

func TestEachClusterCountsItsOwnMachines(t *testing.T) {
	now := time.Now()
	heard := func(id machineID, expected int, age time.Duration) *report {
		return newMachineReport(id, expected, now.Add(-age))
	}
	a, b := machineID{Name: "a"}, machineID{Name: "b"}

	for name, row := range map[string]struct {
		first, second *report
		fresh         int
		isPartial     bool
	}{
		"one cluster":                  {heard(a, 2, 0), heard(b, 0, 0), 2, false},
		"another cluster":              {heard(a, 2, 0), heard(machineID{Cluster: "c"}, 0, 0), 2, true},
		"another account":              {heard(a, 2, 0), heard(machineID{Account: "c"}, 0, 0), 2, true},
		"the cluster has grown":        {heard(a, 2, time.Second), heard(b, 3, 0), 2, true},
		"it has shrunk":                {heard(a, 3, time.Second), heard(b, 2, 0), 2, false},
		"the newest tells no size":     {heard(a, 3, time.Second), heard(b, 0, 0), 2, true},
		"almost silent":                {heard(a, 0, 0), heard(b, 0, silenceTimeout-1), 2, false},
		"just silent":                  {heard(a, 0, 0), heard(b, 0, silenceTimeout), 1, true},
		"silent long enough to retire": {heard(a, 0, 0), heard(b, 0, reportTTL), 1, false},
	} {
		// The result must not depend on the order of a map.
		for range 50 {
			known := new(machineMemory).update(newMeshView(row.first, row.second), now)
			if len(known.fresh) != row.fresh || known.isPartial != row.isPartial {
				t.Fatalf("%s: %d fresh reports, partial: %t; want %d and %t", name, len(known.fresh), known.isPartial, row.fresh, row.isPartial)
			}
		}
	}
}

func TestARetiredMachineHidesNoSilentOne(t *testing.T) {
	now := time.Now()
	view := newMeshView(newMachineReport(machineID{Name: "fresh"}, 0, now), newMachineReport(machineID{Name: "silent"}, 0, now.Add(-silenceTimeout)))
	for i := range 50 {
		id := machineID{Name: fmt.Sprint("retired-", i)}
		view.reports[id] = newMachineReport(id, 0, now.Add(-time.Hour))
	}

	for range 5 {
		if !new(machineMemory).update(view, now).isPartial {
			t.Fatal("a cluster with a silent machine among retired ones is complete, want it partial")
		}
	}
}

func TestAMachineThatHasLeftItsClusterStaysForgotten(t *testing.T) {
	now := time.Now()
	stays := newMachineReport(machineID{Name: "stays"}, 1, now)
	var memory machineMemory
	memory.update(newMeshView(stays, newMachineReport(machineID{Name: "left"}, 2, now.Add(-time.Hour))), now)

	if known := memory.update(newMeshView(), now.Add(time.Hour)); len(known.stale) != 1 || known.stale[0] != stays {
		t.Errorf("once all are silent, the stale reports are %+v, want only that of the machine that stayed", known.stale)
	}
}

func TestAMemberThatStaysSilentOutdatesReportsOnlyOnce(t *testing.T) {
	now := time.Now()
	view := newMeshView(newMachineReport(machineID{Name: "a"}, 1, now.Add(time.Second)))
	view.silent = []string{"n2"}
	var memory machineMemory
	memory.update(meshView{reports: map[machineID]*report{}, silent: view.silent}, now)

	if known := memory.update(view, now.Add(time.Minute)); known.isPartial {
		t.Errorf("a report from after the loss of a member gives %+v, want it fresh", known)
	}
}

// Ages that have crossed the network are inexact, so the memory wins only if it is clearly newer.
func TestARememberedReportReplacesOnlyAClearlyOlderOne(t *testing.T) {
	now := time.Now()
	remembered := newMachineReport(machineID{Name: "a"}, 1, now)
	for lead, wantsMemory := range map[time.Duration]bool{gatherTimeout: false, gatherTimeout + 1: true} {
		var memory machineMemory
		memory.update(newMeshView(remembered), now)

		known := memory.update(newMeshView(newMachineReport(remembered.machineID, 1, now.Add(-lead))), now)

		if got := known.fresh[0] == remembered; got != wantsMemory {
			t.Errorf("a remembered report that is newer by %s counts: %t, want %t", lead, got, wantsMemory)
		}
	}
}

func TestTheMemoryOfSilentMachinesIsBounded(t *testing.T) {
	now := time.Now()
	earlier := newMeshView()
	for _, name := range listNames("m", maxMachinesPerAccount+2) {
		earlier.reports[machineID{Name: name}] = newMachineReport(machineID{Name: name}, 0, now)
	}
	var memory machineMemory
	memory.update(earlier, now)

	memory.update(newMeshView(newMachineReport(machineID{Name: "new"}, 0, now)), now)

	if got, want := len(memory.reports), maxMachinesPerAccount+1; got != want {
		t.Errorf("the memory has %d reports, want %d", got, want)
	}
}

func TestAFullMemoryStillReplacesOlderReports(t *testing.T) {
	now := time.Now()
	later := newMeshView()
	for _, name := range listNames("m", 3*maxMachinesPerAccount) {
		later.reports[machineID{Name: name}] = newMachineReport(machineID{Name: name}, 0, now)
	}
	older := newMeshView()
	for _, name := range listNames("m", 20) {
		older.reports[machineID{Name: name}] = newMachineReport(machineID{Name: name}, 0, now.Add(-2*gatherTimeout))
	}
	var memory machineMemory
	memory.update(later, now)

	memory.update(older, now)

	for id := range older.reports {
		if got := memory.reports[id].received; !got.Equal(now) {
			t.Errorf("the report of %s is from %s, want the later one from %s", id.Name, got, now)
		}
	}
}
