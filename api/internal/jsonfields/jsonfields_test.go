package jsonfields

import (
	"reflect"
	"strings"
	"testing"
	"time"
)

type inner struct {
	Tag string `json:"tag"`
}

type embedded struct {
	Zone  string `json:"zone"`
	Inner string `json:"inner"`
}

type outer struct {
	embedded
	Inner    *inner            `json:"inner,omitempty"`
	List     []inner           `json:"list"`
	ByName   map[string]inner  `json:"byName"`
	Labels   map[string]string `json:"labels"`
	Time     time.Time         `json:"time"`
	Skipped  string            `json:"-"`
	Untagged string
}

func TestListUnknown(t *testing.T) {
	for text, want := range map[string]string{
		`{"zone":"a","inner":{"tag":"v"},"labels":{"x":"y"},"time":"2030-01-01T00:00:00Z","untagged":""}`: "",

		`{"ZONE":"a","Inner":{"TAG":"v"}}`:        "",
		`{"zones":1,"a":null}`:                    "a zones",
		`{"inner":{"tags":[]}}`:                   "inner.tags",
		`{"list":[{"tag":"v"},{"ref":"v"}]}`:      "list.ref",
		`{"byName":{"b":{"y":1},"a":{"x":1}}}`:    "byName.x byName.y",
		`{"time":{"wall":1}}`:                     "",
		`{"-":"","Skipped":"","embedded":{}}`:     "- Skipped embedded",
		`{"inner":null,"list":7,"byName":"text"}`: "",
		`[{"x":1}]`: "",
		`no JSON`:   "",
	} {
		var got []string
		for field := range ListUnknown([]byte(text), reflect.TypeFor[*outer]()) {
			got = append(got, field.Parent+field.Name)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("the unknown fields of %s are %q, want %q", text, got, want)
		}
	}
}

func TestListUnknownStopsOnRequest(t *testing.T) {
	for field := range ListUnknown([]byte(`{"list":[{"a":7,"b":1},{"c":1}],"x":1}`), reflect.TypeFor[outer]()) {
		if field.Name != "a" || strings.Join(field.Known, " ") != "tag" {
			t.Errorf("the first unknown field is %+v, want the name a beside the field tag", field)
		}
		break
	}
}

func FuzzListUnknown(f *testing.F) {
	f.Add(`{"list":[{"a":7}],"inner":{"tag":""},"byName":{"k":{"z":1}}}`)
	f.Fuzz(func(t *testing.T, text string) {
		for field := range ListUnknown([]byte(text), reflect.TypeFor[outer]()) {
			for _, known := range field.Known {
				if strings.EqualFold(known, field.Name) {
					t.Errorf("%q: the field %s is both known and unknown", text, known)
				}
			}
		}
	})
}
