package edge

import "testing"

func TestReadingAnotherDayKeepsTheCount(t *testing.T) {
	m := usageMeter{today: dailyUsage{Day: "2026-01-02", Bytes: 500}}
	if used := m.readDailyTotal("1970-01-01"); used != 0 {
		t.Errorf("another day has %d bytes, want 0", used)
	}
	if used := m.accrueDailyTotal("2026-01-02"); used != 500 {
		t.Errorf("the stored day has %d bytes, want 500", used)
	}
}
