package auth

import (
	"context"
	"encoding/json"
	"errors"
	"hash/crc32"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
)

// The day of an account's last use is stored apart from the account, so that it ends no tokens. A
// request only notes the day in memory. SaveLastUse stores it unless another node already has, so an
// account costs the mesh about one write a day, and an idle mesh none.

// usageShards is the number of settings over which the accounts are spread. It keeps each write
// small, and is part of the stored form.
const usageShards = 64

// usageDay counts days since 1970 in UTC. 0 means unknown.
type usageDay int64

const secondsPerDay = 24 * 60 * 60

func (d usageDay) toTime() time.Time {
	if d == 0 {
		return time.Time{}
	}
	return time.Unix(int64(d)*secondsPerDay, 0).UTC()
}

func usageTable() settings.Table[map[string]usageDay] {
	return settings.Table[map[string]usageDay]{Prefix: "account-use/", Noun: "records of use", Max: usageShards}
}

func usageShardOf(name string) string {
	return strconv.Itoa(int(crc32.ChecksumIEEE([]byte(name)) % usageShards))
}

// usageTracker holds the uses that this node has seen and not yet stored.
type usageTracker struct {
	mu      sync.Mutex
	unsaved map[string]unsavedUse // by account name
}

// unsavedUse counts only while its account still has the generation. That keeps it from a later account
// of the same name, which another node may have added.
type unsavedUse struct {
	day        usageDay
	generation string
}

// noteUse records that an account of the mesh was used at now. It takes a lock only at the first use
// of a day, or after a change of the settings.
func (u *usageTracker) noteUse(name string, acc *account, now time.Time) {
	today := now.Unix() / secondsPerDay
	if acc.revision == 0 || acc.notedDay.Load() == today || acc.isCreatedAfter(now) {
		return
	}
	acc.notedDay.Store(today)
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.unsaved == nil {
		u.unsaved = map[string]unsavedUse{}
	}
	u.unsaved[name] = unsavedUse{usageDay(today), acc.generation}
}

func (u *usageTracker) copyUnsaved() map[string]unsavedUse {
	u.mu.Lock()
	defer u.mu.Unlock()
	return maps.Clone(u.unsaved)
}

func (u *usageTracker) forget(saved map[string]unsavedUse) {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.unsaved, func(name string, use unsavedUse) bool { return saved[name] == use })
}

// isUseOf reports whether a use belongs to acc, which is nil if the name has no account any more.
func (a *Authority) isUseOf(acc *account, use unsavedUse) bool {
	return acc != nil && a.isValidGeneration(acc, use.generation)
}

// changesToResetLastUse returns the changes that delete the stored day of last use for name, so that a new
// account does not inherit it from a removed account. Commit them together with the new account.
func changesToResetLastUse(from settings.Reader, name string) ([]settings.Change, error) {
	rows, err := usageTable().Rows(from)
	for _, row := range rows {
		if _, isStored := row.Value[name]; isStored {
			delete(row.Value, name)
			value, err := json.Marshal(row.Value)
			return []settings.Change{{Key: usageTable().Prefix + row.ID, Value: value, If: &row.Revision}}, err
		}
	}
	return nil, err
}

// loadLastUse returns the last day of use by account name, as far as this node knows it.
func (a *Authority) loadLastUse(s *snapshot) (map[string]usageDay, error) {
	rows, err := usageTable().Rows(a.settings)
	days := map[string]usageDay{}
	for _, row := range rows {
		maps.Copy(days, row.Value)
	}
	for name, use := range a.usage.copyUnsaved() {
		if a.isUseOf(s.accounts[name], use) {
			days[name] = max(days[name], use.day)
		}
	}
	return days, err
}

// SaveLastUse stores the uses that this node has seen, and drops those of removed accounts. Call it
// periodically. It contacts no other node unless there is something to store. After an error,
// the uses stay in memory for the next call.
func (a *Authority) SaveLastUse(ctx context.Context) error {
	unsaved := a.usage.copyUnsaved()
	changed, err := a.mergeLastUse(a.settings, unsaved)
	if err == nil && len(changed) > 0 {
		_, err = settings.Update(ctx, a.settings, "", func(p *settings.Plan) error {
			changed, err := a.mergeLastUse(p, unsaved)
			for shard, days := range changed {
				err = errors.Join(err, usageTable().Put(p, shard, days))
			}
			return err
		})
	}
	if err == nil {
		a.usage.forget(unsaved)
	}
	return err
}

// mergeLastUse merges the unsaved days of last use into the stored shards, drops removed accounts, and
// returns the new content of each changed shard. A stored day later than tomorrow came from a wrong clock,
// and is replaced.
func (a *Authority) mergeLastUse(from settings.Reader, unsaved map[string]unsavedUse) (changed map[string]map[string]usageDay, err error) {
	rows, err := usageTable().Rows(from)
	if err != nil {
		return nil, err
	}
	s, err := a.currentSnapshot()
	if err != nil {
		return nil, err
	}
	shards, changed := map[string]map[string]usageDay{}, map[string]map[string]usageDay{}
	for _, row := range rows {
		shards[row.ID] = row.Value
		count := len(row.Value)
		maps.DeleteFunc(row.Value, func(name string, _ usageDay) bool { return s.accounts[name] == nil })
		if len(row.Value) < count {
			changed[row.ID] = row.Value
		}
	}
	tomorrow := usageDay(a.now().Unix()/secondsPerDay + 1)
	for name, use := range unsaved {
		shard := usageShardOf(name)
		if stored := shards[shard][name]; !a.isUseOf(s.accounts[name], use) || (stored >= use.day && stored <= tomorrow) {
			continue
		}
		if shards[shard] == nil {
			shards[shard] = map[string]usageDay{}
		}
		shards[shard][name] = use.day
		changed[shard] = shards[shard]
	}
	return changed, nil
}
