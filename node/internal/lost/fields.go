package lost

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"
)

// fieldValues has the fields of a stored setting by their paths, such as "settings.window". The values may be secrets.
type fieldValues map[string]json.RawMessage

// parseFields returns no fields for a value that is no JSON object.
func parseFields(value json.RawMessage) fieldValues {
	values := fieldValues{}
	for name, field := range decode[fieldValues](value) {
		if field[0] == '{' {
			for path, inner := range parseFields(field) {
				values[name+"."+path] = inner
			}
		} else if text := string(field); text != "null" && text != `""` {
			values[name] = field
		}
	}
	return values
}

func (v fieldValues) listFields() []string { return slices.Collect(maps.Keys(v)) }

// isWithin reports whether path is that of field, or of one of its parts.
func isWithin(path, field string) bool { return path == field || strings.HasPrefix(path, field+".") }

// decode returns the zero value for a missing value, and for one of another type.
func decode[T string | []string | time.Duration | time.Time | fieldValues](value json.RawMessage) (decoded T) {
	_ = json.Unmarshal(value, &decoded)
	return decoded
}
