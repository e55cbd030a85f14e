package running

import (
	"testing"
	"time"
)

func TestWhenAMachineCountsAsSilent(t *testing.T) {
	type heard struct {
		name     string
		expected int
		age      time.Duration
	}
	for name, row := range map[string]struct {
		earlier, now []heard // the ages are those at the second look
		silent       []string
		isPartial    bool
		stale        int
	}{
		"all report":                     {now: []heard{{"a", 2, 0}, {"b", 2, time.Minute}}},
		"none reports":                   {isPartial: true},
		"one has never reported":         {now: []heard{{"a", 2, 0}}, isPartial: true},
		"one is late":                    {now: []heard{{"a", 0, 0}, {"b", 0, 2 * time.Minute}}, isPartial: true, stale: 1},
		"one has left the cluster":       {now: []heard{{"a", 1, 0}, {"b", 2, 2 * time.Minute}}},
		"one was lost with its report":   {earlier: []heard{{"b", 0, 2 * time.Minute}}, now: []heard{{"a", 0, 0}}, isPartial: true, stale: 1},
		"one may have been retired":      {earlier: []heard{{"b", 0, time.Hour}}, now: []heard{{"a", 0, 0}}, stale: 1},
		"one is still expected":          {earlier: []heard{{"b", 2, time.Hour}}, now: []heard{{"a", 2, 0}}, isPartial: true, stale: 1},
		"one is forgotten":               {earlier: []heard{{"b", 0, memoryTTL}}, now: []heard{{"a", 0, 0}}},
		"a lost member may know more":    {now: []heard{{"a", 1, time.Second}}, silent: []string{"n2"}, isPartial: true, stale: 1},
		"a report follows that loss":     {now: []heard{{"a", 1, 0}}, silent: []string{"n2"}},
		"the newer report was seen once": {earlier: []heard{{"a", 0, time.Minute}}, now: []heard{{"a", 0, 2 * time.Minute}}},
	} {
		now := time.Now()
		newView := func(all []heard, silent []string) meshView {
			view := meshView{reports: map[machineID]*report{}, silent: silent}
			for _, h := range all {
				id := machineID{Name: h.name}
				view.reports[id] = &report{machineState: machineState{machineID: id, Expected: h.expected}, received: now.Add(-h.age)}
			}
			return view
		}
		var memory machineMemory
		memory.update(newView(row.earlier, nil), now.Add(-time.Minute))
		known := memory.update(newView(row.now, row.silent), now)
		if known.isPartial != row.isPartial || len(known.stale) != row.stale {
			t.Errorf("%s: partial %t with %d stale reports, want %t with %d", name, known.isPartial, len(known.stale), row.isPartial, row.stale)
		}
	}
}
