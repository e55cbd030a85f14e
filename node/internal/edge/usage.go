package edge

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// minStoredGrowth is how many bytes must have been used before the count is stored again, so that an
// idle site rarely writes to its flash disk.
const minStoredGrowth = 64 << 10

// dailyUsage is the bytes that a site has exchanged with its centre on a metered link, on one local date.
type dailyUsage struct {
	Day   string `json:"day"`
	Bytes int64  `json:"bytes"`
	// Earlier has the bytes of the days before, by their date, for a monthly budget. The map is never modified.
	Earlier map[string]int64 `json:"earlier,omitempty"`
}

// beginDay returns the usage of another day. It keeps as many earlier ones as a month has.
func (u dailyUsage) beginDay(day string) dailyUsage {
	days := map[string]int64{}
	maps.Copy(days, u.Earlier)
	if u.Bytes > 0 {
		days[u.Day] = u.Bytes
	}

	next := dailyUsage{Day: day, Bytes: days[day], Earlier: days} // a new time zone or clock can return to a date
	delete(days, day)
	for _, old := range slices.Sorted(maps.Keys(days))[:max(0, len(days)-sitelist.MaxMonthDays)] {
		delete(days, old)
	}
	return next
}

func usageTable() settings.Table[dailyUsage] {
	return settings.Table[dailyUsage]{Prefix: "edge-usage/", Noun: "byte counts", Max: 1}
}

// usageMeter adds up the counters of all nodes, on top of what an earlier poller has stored.
type usageMeter struct {
	store settings.Store

	mu            sync.Mutex
	today, stored dailyUsage
	counters      map[string]int64 // the last reading, by node ID
	unassigned    int64            // bytes since the last call of accrueDailyTotal
}

func newUsageMeter(store settings.Store) *usageMeter {
	m := &usageMeter{store: store, counters: map[string]int64{}}
	if rows, _ := usageTable().Rows(store); len(rows) > 0 { // a count that cannot be read starts at zero
		m.today, m.stored = rows[0].Value, rows[0].Value
	}
	return m
}

// observe records a reading of a node's byte counter. A node's first reading only sets the baseline.
func (m *usageMeter) observe(node string, counter int64, isUnmetered bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if last, isKnown := m.counters[node]; isKnown && !isUnmetered {
		m.unassigned += max(0, counter-last) // a restart resets the counter
	}
	m.counters[node] = counter
}

// readDailyTotal returns the count for day. Unlike accrueDailyTotal, it never starts a new day.
func (m *usageMeter) readDailyTotal(day string) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.today.Day != day {
		return 0
	}
	return m.today.Bytes
}

// accrueDailyTotal adds the bytes observed since the last call to the count for day, which must be today, and
// returns that count. A new day starts at zero.
func (m *usageMeter) accrueDailyTotal(day string) int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.today.Day != day {
		m.today = m.today.beginDay(day)
	}
	m.today.Bytes += m.unassigned
	m.unassigned = 0
	return m.today.Bytes
}

// sumEarlierDays returns the count for the dates from first to the one before today.
func (m *usageMeter) sumEarlierDays(first, today string) (bytes int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	add := func(day string, n int64) {
		if day >= first && day < today {
			bytes += n
		}
	}

	add(m.today.Day, m.today.Bytes) // no new day begins before the centre has answered
	for day, n := range m.today.Earlier {
		add(day, n)
	}
	return bytes
}

// save stores the count if it has grown, or has just reached the budget.
func (m *usageMeter) save(ctx context.Context, budget int64) error {
	m.mu.Lock()
	today, stored := m.today, m.stored
	m.mu.Unlock()
	if stored.Day != today.Day {
		stored.Bytes = 0
	}
	if today.Bytes-stored.Bytes < minStoredGrowth && (stored.Bytes >= budget || today.Bytes < budget) {
		return nil
	}
	_, err := settings.Update(ctx, m.store, actor, func(p *settings.Plan) error { return usageTable().Put(p, "today", today) })
	if err == nil {
		m.mu.Lock()
		m.stored = today
		m.mu.Unlock()
	}
	return err
}
