package openapi

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

// object is a JSON object. Its keys are encoded in sorted order, so the output is reproducible.
type object = map[string]any

// schemaSet collects the schemas of named structs, which other schemas refer to.
type schemaSet struct {
	schemas object
	types   map[string]reflect.Type // by the name of their schema
	errs    []error                 // types whose JSON the schemas would misstate
}

func newSchemaSet() *schemaSet {
	return &schemaSet{schemas: object{}, types: map[string]reflect.Type{}}
}

// describeType returns the schema of the JSON that encoding/json produces for a non-nil value of type t.
func (s *schemaSet) describeType(t reflect.Type) object {
	switch t {
	case reflect.TypeFor[time.Time]():
		return object{"type": "string", "format": "date-time"}
	case reflect.TypeFor[time.Duration]():
		return object{"type": "integer", "format": "int64", "description": "A duration in nanoseconds."}
	case reflect.TypeFor[digest.Digest]():
		return object{"type": "string", "description": "A digest, such as sha256:HEX."}
	case reflect.TypeFor[any]():
		return object{}
	}
	if p := reflect.PointerTo(t); p.Implements(reflect.TypeFor[json.Marshaler]()) || p.Implements(reflect.TypeFor[encoding.TextMarshaler]()) {
		s.errs = append(s.errs, fmt.Errorf("%s has an encoding of its own", t))
	}
	switch t.Kind() {
	case reflect.String:
		return object{"type": "string"}
	case reflect.Bool:
		return object{"type": "boolean"}
	case reflect.Int, reflect.Int64:
		return object{"type": "integer", "format": "int64"}
	case reflect.Uint32, reflect.Uint64:
		return object{"type": "integer", "format": "int64", "minimum": 0}
	case reflect.Float64:
		return object{"type": "number"}
	case reflect.Pointer:
		return s.describeType(t.Elem())
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return object{"type": "string", "format": "byte"}
		}
		return object{"type": "array", "items": s.describeType(t.Elem())}
	case reflect.Map:
		return object{"type": "object", "additionalProperties": s.describeType(t.Elem())}
	case reflect.Struct:
		return s.registerStruct(t)
	}
	s.errs = append(s.errs, fmt.Errorf("%s has no schema", t))
	return object{}
}

// registerStruct adds the schema of the struct type t to the set, and returns a $ref to that schema. For an
// unnamed type it returns the schema inline instead.
func (s *schemaSet) registerStruct(t reflect.Type) object {
	if t.Name() == "" {
		return s.describeStruct(t)
	}
	name := strings.ToUpper(t.Name()[:1]) + t.Name()[1:]
	if strings.HasSuffix(t.PkgPath(), "/sitelist") { // its names, such as List, are ambiguous without the package
		name = "Edge" + name
	}
	switch known := s.types[name]; known {
	case t:
	case nil:
		s.types[name] = t // before the fields, which may refer to t
		s.schemas[name] = s.describeStruct(t)
	default:
		s.errs = append(s.errs, fmt.Errorf("%s and %s have the same name", known, t))
	}
	return object{"$ref": "#/components/schemas/" + name}
}

// describeStruct returns the object schema of the struct type t. The schema allows unknown fields, because
// later releases add fields.
func (s *schemaSet) describeStruct(t reflect.Type) object {
	properties := object{}
	schema := object{"type": "object", "properties": properties}
	if required := s.addFields(properties, t); required != nil {
		schema["required"] = required
	}
	return schema
}

// addFields adds the fields of t and of its embedded structs to properties, and returns the names of the
// fields that are never omitted. An outer field hides an embedded field of the same name.
func (s *schemaSet) addFields(properties object, t reflect.Type) (required []string) {
	var embedded []reflect.Type
	for field := range t.Fields() {
		name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		kind := field.Type.Kind()
		switch {
		case field.Anonymous && name == "" && kind == reflect.Struct:
			embedded = append(embedded, field.Type)
			continue
		case !field.IsExported() || name == "-" || properties[name] != nil:
			continue
		case name == "":
			s.errs = append(s.errs, fmt.Errorf("%s.%s has no JSON name", t, field.Name))
		}
		schema := s.describeType(field.Type)
		if isOmitted := strings.Contains(options, "omitzero") || (strings.Contains(options, "omitempty") && kind != reflect.Struct); !isOmitted {
			required = append(required, name)
			if kind == reflect.Pointer || kind == reflect.Slice || kind == reflect.Map {
				schema = allowNull(schema)
			}
		}
		properties[name] = schema
	}
	for _, inner := range embedded {
		required = append(required, s.addFields(properties, inner)...)
	}
	return required
}

func allowNull(schema object) object {
	if schema["type"] == nil { // a reference
		return object{"anyOf": []object{schema, {"type": "null"}}}
	}
	schema["type"] = []any{schema["type"], "null"}
	return schema
}
