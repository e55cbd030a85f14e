package audit

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/metadata"
)

const (
	// maxDiffSize leaves room for the other fields of an entry. It is in bytes of JSON.
	maxDiffSize = metadata.MaxAuditDetailsSize - 128<<10
	// maxBulkValueSize limits a value of rankBulk, such as a pin's list of a thousand images.
	maxBulkValueSize = 4 << 10

	// Lists of texts up to maxWholeListItems are shown whole. Longer ones, and lists of objects, are compared item by item,
	// up to the maxComparedItems that settings.WalkDiff can afford.
	maxWholeListItems = 20
	maxComparedItems  = 3000
)

// Diff returns what edits change, without secrets and bookkeeping, and the number of changes that did not fit.
func Diff(edits []metadata.Edit) (diff []admin.AuditChange, omitted int) {
	for _, e := range edits {
		if !isBookkeeping(e.Key) && !bytes.Equal(e.Before, e.After) {
			diff = append(diff, compareRecords(e)...)
		}
	}
	slices.SortStableFunc(diff, func(a, b admin.AuditChange) int {
		return cmp.Or(cmp.Compare(rankOf(a), rankOf(b)), strings.Compare(a.Key, b.Key))
	})
	return cutToSize(mergeEqualChanges(diff))
}

// compareRecords returns one change for a setting that is added or removed, and otherwise one for each field that differs.
// The first access policy is split into fields too, because they have different ranks.
func compareRecords(e metadata.Edit) []admin.AuditChange {
	c := comparison{key: e.Key}
	t := treatmentOfSetting(e.Key)
	if (e.Before != nil && e.After != nil) || e.Key == policyKey {
		c.compare("", e.Before, e.After, t)
	}
	if len(c.changes) == 0 && (e.Before == nil || e.After == nil) {
		c.add("", e.Before, e.After, t)
	}
	return c.changes
}

// comparison collects the changes of one setting.
type comparison struct {
	key     string
	changes []admin.AuditChange
}

func (c *comparison) add(field string, before, after json.RawMessage, t treatment) {
	c.changes = append(c.changes, admin.AuditChange{Key: c.key, Field: field, Before: formatValue(before, t), After: formatValue(after, t)})
}

// compare adds the differences between two values of a field. It compares the stored values, so it also notices a changed secret.
func (c *comparison) compare(field string, before, after json.RawMessage, t treatment) {
	before, after = omitNull(before), omitNull(after)
	if bytes.Equal(before, after) {
		return
	}
	oldFields, wasObject := decodeObject(before)
	newFields, isObject := decodeObject(after)
	if t.showsObjects() && (wasObject || before == nil) && (isObject || after == nil) {
		names := slices.AppendSeq(slices.Collect(maps.Keys(oldFields)), maps.Keys(newFields))
		slices.Sort(names)
		for _, name := range slices.Compact(names) {
			shown, own := t.describeField(name)
			c.compare(strings.TrimPrefix(field+"."+shown, "."), oldFields[name], newFields[name], own)
		}
		return
	}
	oldItems, wasList := splitItems(before)
	newItems, isList := splitItems(after)
	longest := max(len(oldItems), len(newItems))
	if wasList && isList && longest <= maxComparedItems && (t == showFields || (t == showText && longest > maxWholeListItems)) {
		c.compareItems(field, oldItems, newItems, t)
	} else {
		c.add(field, before, after, t)
	}
}

// compareItems adds a change for each item that is removed, added or replaced, under its index in the list that has it.
func (c *comparison) compareItems(field string, before, after []string, t treatment) {
	settings.WalkDiff(before, after,
		func(i int) { c.add(fmt.Sprintf("%s[%d]", field, i), json.RawMessage(before[i]), nil, t) },
		func(i int) {
			item := fmt.Sprintf("%s[%d]", field, i)
			if last := len(c.changes) - 1; last >= 0 && c.changes[last].Field == item && c.changes[last].After == "" {
				c.changes[last].After = formatValue(json.RawMessage(after[i]), t)
			} else {
				c.add(item, nil, json.RawMessage(after[i]), t)
			}
		})
}

// splitItems returns the JSON of each item of a list, or of each line of a text. A missing value is an empty list.
func splitItems(value json.RawMessage) (items []string, ok bool) {
	var text string
	if json.Unmarshal(value, &text) == nil {
		for line := range strings.Lines(text) {
			items = append(items, string(encode(strings.TrimSuffix(line, "\n"))))
		}
		return items, len(items) > 1
	}
	list, ok := decodeList(value)
	for _, item := range list {
		items = append(items, string(item))
	}
	return items, ok || value == nil
}

func omitNull(value json.RawMessage) json.RawMessage {
	if string(value) == "null" {
		return nil
	}
	return value
}

// mergeEqualChanges lists a change of a field once if several settings of a kind have it, as when a thousand sites get a label.
func mergeEqualChanges(diff []admin.AuditChange) (merged []admin.AuditChange) {
	type identity struct{ kind, field, before, after string }
	positions := map[identity]int{}
	for _, c := range diff {
		id := identity{c.Key[:strings.LastIndexByte(c.Key, '/')+1], c.Field, c.Before, c.After}
		if at, ok := positions[id]; ok && c.Field != "" && merged[at].Key != c.Key {
			merged[at].OtherKeys = append(merged[at].OtherKeys, c.Key)
		} else {
			positions[id] = len(merged)
			merged = append(merged, c)
		}
	}
	return merged
}

// cutToSize returns the changes that fit into maxDiffSize, preferring earlier ones, and the number of the others.
func cutToSize(diff []admin.AuditChange) (kept []admin.AuditChange, omitted int) {
	room := maxDiffSize
	for _, c := range diff {
		if rankOf(c) == rankBulk {
			c.Before, c.After = admin.Truncate(c.Before, maxBulkValueSize), admin.Truncate(c.After, maxBulkValueSize)
		}
		if encoded, _ := json.Marshal(c); len(encoded) < room { // texts always encode
			kept = append(kept, c)
			room = room - len(encoded) - 1
		} else {
			omitted += 1 + len(c.OtherKeys)
		}
	}
	return kept, omitted
}
