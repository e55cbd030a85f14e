package auth

import (
	"encoding/json"
	"maps"

	"github.com/flotilla-registry/flotilla/api/settings"
)

// nameTable stores one T for each of many account names, in at most usageShards settings. Its prefix lies
// outside settingsPrefix, so it can grow, whereas nodes refuse an account with an unknown field.
type nameTable[T any] struct{ prefix string }

func (t nameTable[T]) shards() settings.Table[map[string]T] {
	return settings.Table[map[string]T]{Prefix: t.prefix}
}

// load returns all entries by name.
func (t nameTable[T]) load(from settings.Reader) (map[string]T, error) {
	rows, err := t.shards().Rows(from)
	all := map[string]T{}
	for _, row := range rows {
		maps.Copy(all, row.Value)
	}
	return all, err
}

// edit lets change modify the entries that share a setting with name, and stages them if they differ.
func (t nameTable[T]) edit(p *settings.Plan, name string, change func(entries map[string]T)) error {
	key := t.prefix + usageShardOf(name)
	records, err := p.List(t.prefix)
	if err != nil {
		return err
	}
	var stored settings.Record
	for _, record := range records {
		if record.Key == key {
			stored = record
		}
	}
	var entries map[string]T
	if json.Unmarshal(stored.Value, &entries) != nil || entries == nil { // load skips such a setting too
		entries = map[string]T{}
	}
	change(entries)
	var value []byte
	if len(entries) > 0 {
		if value, err = json.Marshal(entries); err != nil {
			return err
		}
	}
	if string(value) != string(stored.Value) {
		p.Stage(settings.Change{Key: key, Value: value, If: &stored.Revision})
	}
	return nil
}

func (t nameTable[T]) remove(p *settings.Plan, name string) error {
	return t.edit(p, name, func(entries map[string]T) { delete(entries, name) })
}
