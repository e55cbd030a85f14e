package cli

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf16"
)

// PrintJSON prints v on one line, with standard aliases added for its fields. Unlike encoding/json, it also
// escapes non-ASCII control characters, which terminals interpret too.
func PrintJSON(out io.Writer, v any) error {
	encoded, err := json.Marshal(v)
	if err == nil {
		encoded, err = jsonFieldTypes{}.appendStandardAliases(encoded, reflect.TypeOf(v))
	}
	if err != nil {
		return err
	}
	var b strings.Builder
	for _, r := range string(encoded) {
		if unicode.IsGraphic(r) {
			b.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}
	_, err = fmt.Fprintln(out, b.String())
	return err
}

// standardAlias returns the name and value of the alias to print next to an admin API field whose name or
// unit differs from the commands' convention, such as "repository" for "repo". The name is "" if the field
// needs no alias.
func standardAlias(name string, t reflect.Type, value []byte) (string, []byte) {
	if t == reflect.TypeFor[time.Duration]() || t == reflect.TypeFor[*time.Duration]() {
		if nanoseconds, err := strconv.ParseInt(string(value), 10, 64); err == nil {
			return name + "Seconds", strconv.AppendFloat(nil, float64(nanoseconds)/1e9, 'f', -1, 64)
		}
	}
	switch name {
	case "repo":
		return "repository", value
	case "repos":
		return "repositories", value
	case "made":
		return "created", value
	case "replicas":
		return "copies", value
	}
	return "", nil
}

// jsonFieldTypes caches the types of the fields of structs, by their JSON names.
type jsonFieldTypes map[reflect.Type]map[string]reflect.Type

func (cache jsonFieldTypes) fieldsOf(t reflect.Type) map[string]reflect.Type {
	if cache[t] == nil {
		cache[t] = map[string]reflect.Type{}
		fields := reflect.VisibleFields(t)
		slices.SortStableFunc(fields, func(a, b reflect.StructField) int { return len(b.Index) - len(a.Index) }) // outer fields hide embedded ones
		for _, field := range fields {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			cache[t][name] = field.Type
		}
	}
	return cache[t]
}

// appendStandardAliases takes the JSON encoding of a value of type t, and appends to each object the aliases
// of its fields, such as "repository" for "repo". It edits the encoded form, so the original fields keep
// their order. Map keys, such as an image's labels, are data and get no alias.
func (cache jsonFieldTypes) appendStandardAliases(encoded []byte, t reflect.Type) ([]byte, error) {
	if t == nil || t.Kind() == reflect.Interface || (encoded[0] != '{' && encoded[0] != '[') {
		return encoded, nil
	}
	if t.Kind() == reflect.Pointer {
		return cache.appendStandardAliases(encoded, t.Elem())
	}
	dec := json.NewDecoder(bytes.NewReader(encoded))
	if _, err := dec.Token(); err != nil {
		return nil, err
	}
	var members, added [][]byte
	for dec.More() {
		name, value, err := decodeMember(dec, encoded[0] == '{')
		if err != nil {
			return nil, err
		}
		var valueType reflect.Type
		if t.Kind() == reflect.Struct {
			fields := cache.fieldsOf(t)
			valueType = fields[name]
			if standard, converted := standardAlias(name, valueType, value); standard != "" && fields[standard] == nil {
				added = append(added, encodeMember(standard, converted))
			}
		} else {
			valueType = t.Elem()
		}
		if value, err = cache.appendStandardAliases(value, valueType); err != nil {
			return nil, err
		}
		if encoded[0] == '{' {
			value = encodeMember(name, value)
		}
		members = append(members, value)
	}
	return slices.Concat(encoded[:1], bytes.Join(append(members, added...), []byte(",")), encoded[len(encoded)-1:]), nil
}

// decodeMember reads the next element of an array, or with hasName the next member of an object.
func decodeMember(dec *json.Decoder, hasName bool) (name string, value json.RawMessage, err error) {
	if hasName {
		token, err := dec.Token()
		if err != nil {
			return "", nil, err
		}
		name, _ = token.(string)
	}
	err = dec.Decode(&value)
	return name, value, err
}

func encodeMember(name string, value []byte) []byte {
	quoted, _ := json.Marshal(name) // a string always encodes
	return slices.Concat(quoted, []byte(":"), value)
}
