package settings

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Table stores settings of type T as JSON, each under Prefix followed by an ID.
type Table[T any] struct {
	Prefix string       // such as "pin/"
	Noun   string       // plural name for messages, such as "pins"
	Max    int          // limit on the number of rows
	Log    *slog.Logger // receives an error for each row that cannot be read; may be nil
}

// Row is a decoded setting of a Table.
type Row[T any] struct {
	ID       string
	Revision uint64
	Value    T
}

// Rows returns the table's rows, sorted by ID.
func (t Table[T]) Rows(from Reader) ([]Row[T], error) {
	return Compile(t, from, func(row Row[T]) (Row[T], error) { return row, nil })
}

// AllRows is Rows for a caller that deletes what no row claims. It fails if a row cannot be decoded.
func (t Table[T]) AllRows(from Reader) ([]Row[T], error) {
	records, err := from.List(t.Prefix)
	if err != nil {
		return nil, err
	}

	rows := make([]Row[T], len(records))
	for i, r := range records {
		rows[i], err = t.decodeRow(r)
		if err != nil {
			return nil, fmt.Errorf("this version cannot read the stored %s (%s): %w", t.Noun, r.Key, err)
		}
	}
	return rows, nil
}

func (t Table[T]) decodeRow(r Record) (Row[T], error) {
	row := Row[T]{ID: strings.TrimPrefix(r.Key, t.Prefix), Revision: r.Revision}
	err := json.Unmarshal(r.Value, &row.Value)
	return row, err
}

// Compile returns the table's rows in the form that compile gives them, sorted by ID. It logs and
// skips a row that cannot be decoded or compiled, because a newer version may have written it.
func Compile[T, C any](t Table[T], from Reader, compile func(Row[T]) (C, error)) ([]C, error) {
	records, err := from.List(t.Prefix)
	if err != nil {
		return nil, err
	}
	var all []C
	for _, r := range records {
		var compiled C
		row, err := t.decodeRow(r)
		if err == nil {
			compiled, err = compile(row)
		}
		if err == nil {
			all = append(all, compiled)
		} else if t.Log != nil {
			t.Log.Error("ignoring a setting that this version cannot read", "kind", t.Noun, "key", r.Key, "error", err)
		}
	}
	return all, nil
}

// Put stages a new or changed row. It returns ErrDenied if a new row would exceed Max.
func (t Table[T]) Put(p *Plan, id string, value T) error {
	existing, count, err := t.findRecordAndCount(p, id)
	if err != nil {
		return err
	}
	if existing.Key == "" && count >= t.Max {
		return oci.ErrDenied.Because("there are %d %s already, which is the maximum", count, t.Noun)
	}
	encoded, err := json.Marshal(value)
	if err != nil {
		return fmt.Errorf("encode %s: %w", t.Noun, err)
	}
	p.Stage(Change{Key: t.Prefix + id, Value: encoded, If: &existing.Revision})
	return nil
}

// Delete stages the removal of a row, if it exists.
func (t Table[T]) Delete(p *Plan, id string) error {
	existing, _, err := t.findRecordAndCount(p, id)
	if err == nil && existing.Key != "" {
		p.Stage(Change{Key: existing.Key, If: &existing.Revision})
	}
	return err
}

// findRecordAndCount returns the record of the row id, or the zero Record if there is no such row. It also
// returns the number of rows in the table.
func (t Table[T]) findRecordAndCount(p *Plan, id string) (record Record, count int, err error) {
	records, err := p.List(t.Prefix)
	if i := slices.IndexFunc(records, func(r Record) bool { return r.Key == t.Prefix+id }); i >= 0 {
		record = records[i]
	}
	return record, len(records), err
}
