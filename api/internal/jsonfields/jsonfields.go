// Package jsonfields finds the fields of a JSON text that encoding/json drops, because the Go type lacks them.
package jsonfields

import (
	"encoding/json"
	"iter"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// Unknown is a field that the Go type lacks.
type Unknown struct {
	// Parent names the enclosing fields, each followed by a dot. The elements of a list or a map share one Parent.
	Parent string
	Name   string
	// Known has the sorted names of the fields that the object may have.
	Known []string
}

// ListUnknown returns the fields of text that a value of type t lacks. It skips values of the wrong JSON type, which
// encoding/json reports itself.
func ListUnknown(text []byte, t reflect.Type) iter.Seq[Unknown] {
	return func(yield func(Unknown) bool) {
		w := walker{yield: yield, fieldsByType: map[reflect.Type]fieldTypes{}}
		w.walkValue(text, t, "")
	}
}

// Has reports whether the struct type t has a field that takes the JSON name.
func Has(t reflect.Type, name string) bool {
	fields := fieldTypes{}
	fields.addFieldsOf(t)
	return fields.find(name) != nil
}

// fieldTypes has the types of a struct's fields by their JSON names.
type fieldTypes map[string]reflect.Type

type walker struct {
	yield        func(Unknown) bool
	fieldsByType map[reflect.Type]fieldTypes
}

// walkValue reports whether the walk should go on.
func (w walker) walkValue(text json.RawMessage, t reflect.Type, parent string) bool {
	if !hasFields(t) {
		return true
	}

	switch t.Kind() {
	case reflect.Struct:
		return w.walkStruct(text, t, parent)
	case reflect.Pointer:
		return w.walkValue(text, t.Elem(), parent)
	}

	for _, element := range splitElements(text) {
		if !w.walkValue(element, t.Elem(), parent) {
			return false
		}
	}
	return true
}

func (w walker) walkStruct(text json.RawMessage, t reflect.Type, parent string) bool {
	fields := w.fieldsByType[t]
	if fields == nil {
		fields = fieldTypes{}
		fields.addFieldsOf(t)
		w.fieldsByType[t] = fields
	}

	object := splitObject(text)
	for _, name := range slices.Sorted(maps.Keys(object)) {
		var goesOn bool
		if fieldType := fields.find(name); fieldType != nil {
			goesOn = w.walkValue(object[name], fieldType, parent+name+".")
		} else {
			goesOn = w.yield(Unknown{Parent: parent, Name: name, Known: slices.Sorted(maps.Keys(fields))})
		}
		if !goesOn {
			return false
		}
	}
	return true
}

// hasFields reports whether t is or contains a struct that encoding/json fills field by field.
func hasFields(t reflect.Type) bool {
	if reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]()) {
		return false
	}

	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Map:
		return hasFields(t.Elem())
	}
	return t.Kind() == reflect.Struct
}

// splitObject returns the members of a JSON object, or nil for any other text.
func splitObject(text json.RawMessage) map[string]json.RawMessage {
	var object map[string]json.RawMessage
	if err := json.Unmarshal(text, &object); err != nil {
		return nil
	}
	return object
}

// splitElements returns the elements of a JSON array, or the values of an object in the order of their keys.
func splitElements(text json.RawMessage) (elements []json.RawMessage) {
	if err := json.Unmarshal(text, &elements); err == nil {
		return elements
	}

	object := splitObject(text)
	for _, key := range slices.Sorted(maps.Keys(object)) {
		elements = append(elements, object[key])
	}
	return elements
}

// addFieldsOf adds the fields of the struct t. A field of t hides an embedded one of the same name.
func (f fieldTypes) addFieldsOf(t reflect.Type) {
	var embedded []reflect.Type
	for field := range t.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		if field.Anonymous && name == "" && field.Type.Kind() == reflect.Struct {
			embedded = append(embedded, field.Type)
			continue
		}

		if name == "" {
			name = field.Name
		}
		if field.IsExported() && name != "-" && f[name] == nil {
			f[name] = field.Type
		}
	}

	for _, inner := range embedded {
		f.addFieldsOf(inner)
	}
}

// find returns the type of the field that takes the JSON name, or nil. Like encoding/json, it ignores letter case.
func (f fieldTypes) find(name string) reflect.Type {
	if exact := f[name]; exact != nil {
		return exact
	}

	for known, t := range f {
		if strings.EqualFold(known, name) {
			return t
		}
	}
	return nil
}
