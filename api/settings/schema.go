package settings

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"
)

// FieldDoc holds the parts of a field's schema that its Go type does not give.
type FieldDoc struct {
	Text       string
	IsRequired bool
	Values     []string // the only valid values of a string, or of the items of a list
}

// schemaField names the schema in a JSON document. Editors read it, and nodes ignore it.
const schemaField = "$schema"

// durationPattern matches what ParseDuration accepts, except negative durations.
const durationPattern = `^(0|[0-9]+(\.[0-9]+)?d|([0-9]+(\.[0-9]+)?d)?([0-9]*\.?[0-9]+(ns|us|µs|ms|s|m|h))+)$`

type schemaNode = map[string]any

// Schema returns the JSON Schema of a document with these top-level fields, as Source.Decode takes
// them. docs describes the fields by paths without indexes, such as "rules.who". It is an error if
// docs lacks a field or has one too many.
func Schema(title string, fields map[string]any, docs map[string]FieldDoc) ([]byte, error) {
	b := schemaBuilder{unused: maps.Clone(docs)}
	root := b.describeObject("", fields)
	if len(b.undocumented)+len(b.unused) > 0 {
		return nil, fmt.Errorf("schema: no description for %q, and no field for %q", b.undocumented, slices.Sorted(maps.Keys(b.unused)))
	}
	root[schemaField], root["title"] = "http://json-schema.org/draft-07/schema#", title
	root["properties"].(schemaNode)[schemaField] = schemaNode{"type": "string"}
	root["definitions"] = schemaNode{"reference": schemaNode{
		"type": "object", "additionalProperties": false, "minProperties": 1, "maxProperties": 1,
		"properties": schemaNode{
			"file": schemaNode{"type": "string", "description": "Path of a file. A relative path starts at the document's directory."},
			"env":  schemaNode{"type": "string", "description": "Name of an environment variable."},
		},
	}}
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	err := enc.Encode(root)
	return out.Bytes(), err
}

type schemaBuilder struct {
	unused       map[string]FieldDoc // descriptions whose field has not been seen yet
	undocumented []string
}

func (b *schemaBuilder) describeObject(path string, fields map[string]any) schemaNode {
	properties := schemaNode{}
	var required []string
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		fieldPath := strings.TrimPrefix(path+"."+name, ".")
		doc, ok := b.unused[fieldPath]
		if !ok {
			b.undocumented = append(b.undocumented, fieldPath)
		}
		delete(b.unused, fieldPath)
		node := b.describeType(fieldPath, reflect.TypeOf(fields[name]).Elem(), doc.Values)
		node["description"], properties[name] = doc.Text, node
		if path == "" { // a section may have no value
			node["type"] = []any{node["type"], "null"}
		}
		if doc.IsRequired {
			required = append(required, name)
		}
		if slices.Contains(referableFields, name) {
			properties[name+referenceSuffix] = schemaNode{ // draft 7 ignores the siblings of $ref
				"allOf":       []schemaNode{{"$ref": "#/definitions/reference"}},
				"description": "Reads " + name + " from a file or an environment variable.",
			}
		}
	}
	node := schemaNode{"type": "object", "additionalProperties": false, "properties": properties}
	if required != nil {
		node["required"] = required
	}
	return node
}

// describeType returns the JSON Schema of a field of type t. values lists the allowed strings, if they are
// restricted. The cases must match those of Source.decodeValue.
func (b *schemaBuilder) describeType(path string, t reflect.Type, values []string) schemaNode {
	switch kind := t.Kind(); {
	case t == reflect.TypeFor[time.Duration]():
		return schemaNode{"type": "string", "pattern": durationPattern}
	case kind == reflect.String && values != nil:
		return schemaNode{"type": "string", "enum": values}
	case kind == reflect.String:
		return schemaNode{"type": "string"}
	case kind == reflect.Bool:
		return schemaNode{"type": "boolean"}
	case kind == reflect.Int:
		return schemaNode{"type": "integer"}
	case kind == reflect.Float64:
		return schemaNode{"type": "number"}
	case kind == reflect.Map:
		return schemaNode{"type": "object", "additionalProperties": schemaNode{"type": []string{"string", "number", "boolean"}}}
	case kind == reflect.Pointer:
		return b.describeType(path, t.Elem(), values)
	case kind == reflect.Slice:
		return schemaNode{"type": "array", "items": b.describeType(path, t.Elem(), values)}
	}
	return b.describeObject(path, FieldsOf(reflect.New(t).Interface()))
}
