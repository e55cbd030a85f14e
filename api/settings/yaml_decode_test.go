package settings_test

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

type role string

// allTypes has a field of each type that Source.Decode supports.
type allTypes struct {
	Text     string            `yaml:"text"`
	Role     role              `yaml:"role"`
	IsPublic bool              `yaml:"isPublic"`
	Age      time.Duration     `yaml:"age"`
	Share    float64           `yaml:"share"`
	Count    int               `yaml:"count"`
	Labels   map[string]string `yaml:"labels"`
	Names    []string          `yaml:"names"`
	Optional *bool             `yaml:"optional"`
	Hook     hook              `yaml:"hook"`
	Rule     struct {
		Text string `yaml:"text"`
	} `yaml:"rule"`
}

func decodeInto(target *allTypes, text string) (*settings.Source, error) {
	src, err := settings.Parse([]byte(text))
	if err != nil {
		return nil, err
	}
	return src, src.Decode(settings.FieldsOf(target))
}

func TestValuesAreDecodedAsWritten(t *testing.T) {
	for text, want := range map[string]allTypes{
		"text: 1.10":                    {Text: "1.10"},
		`text: " null "`:                {Text: "null"},
		`text: "null"`:                  {Text: "null"},
		"role: admin":                   {Role: "admin"},
		"is-public: true":               {IsPublic: true},
		`" IS_PUBLIC ": " Yes "`:        {IsPublic: true},
		"age: 1d12h":                    {Age: 36 * time.Hour},
		`share: " 0.5 "`:                {Share: 0.5},
		"count: 1e3":                    {Count: 1000},
		"count: 2147483647":             {Count: 2147483647},
		"count: -2147483647":            {Count: -2147483647},
		`labels: {" A-b ": 1.10, a: x}`: {Labels: map[string]string{"A-b": "1.10", "a": "x"}},
		"labels: {}":                    {Labels: map[string]string{}},
		"names: [a, b]":                 {Names: []string{"a", "b"}},
		"names: []":                     {Names: []string{}},
		"optional: false":               {Optional: new(false)},
		"optional: true":                {Optional: new(true)},
		"optional:":                     {},
		"hook: {name: a, password: b}":  {Hook: hook{Name: "a", Password: "b"}},
	} {
		var got allTypes
		if _, err := decodeInto(&got, text); !reflect.DeepEqual(got, want) || err != nil {
			t.Errorf("%q decodes as %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestEachWordForTrueAndFalseIsDecoded(t *testing.T) {
	for word, want := range map[string]bool{"true": true, "yes": true, "y": true, "on": true, "false": false, "no": false, "n": false, "off": false} {
		got := allTypes{IsPublic: !want}
		if _, err := decodeInto(&got, "isPublic: "+word); got.IsPublic != want || err != nil {
			t.Errorf("%s decodes as %t, %v; want %t", word, got.IsPublic, err, want)
		}
	}
}

func TestFieldWithoutValueKeepsItsDefault(t *testing.T) {
	got := allTypes{Count: 3, IsPublic: true}
	src, err := decodeInto(&got, "count:\nisPublic: null\nhook: {name: a, timeout: ~}")
	if err != nil || got.Count != 3 || !got.IsPublic {
		t.Fatalf("fields without values decode as %+v, %v; want their defaults", got, err)
	}

	for path, want := range map[string]bool{"count": false, "text": false, "hook": true, "hook.name": true, "hook.timeout": false, "name": false} {
		if got := src.Has(path); got != want {
			t.Errorf("Has(%q) is %t, want %t", path, got, want)
		}
	}
}

// A section is replaced only if the document names it at the top level.
func TestNestedFieldReplacesNoSectionOfItsName(t *testing.T) {
	store := newStore("name", "stored")
	d := newHookDocument(store)
	d.Sections = append(d.Sections, textSection{store: store, name: "name"})
	mustApply(t, d, "hooks: [{name: a}]", settings.ApplyOptions{})
	if got := string(store.records["name"].Value); got != "stored" {
		t.Errorf("a document with the field hooks[0].name sets the section name to %q, want it left alone", got)
	}
}

func TestEachMistakeIsOneProblem(t *testing.T) {
	const (
		anchors    = "anchors and aliases are not supported; put text that begins with & or * in quotes"
		tags       = "YAML tags such as !!str are not supported; put text that begins with ! in quotes"
		hookFields = "unknown field; the known fields are name, password, passwordFrom, timeout"
		hidden     = "line 1: hook.(hidden): " + hookFields + ", and a password with punctuation needs quotes"
	)
	for text, want := range map[string]string{
		"":                            "the document is empty; write {} for one that changes nothing",
		"text: [":                     "line 1: did not find expected node content",
		"text: a\n---\ntext: b\n```":  "line 4: remove the fence of the Markdown code block",
		"text: a\ntext: b":            "line 2: text: appears twice; merge the two into one",
		"text: [a]":                   "line 1: text: must be a string",
		"role: [a]":                   "line 1: role: must be a string",
		"text: &a b\nrole: *a":        "line 1: text: " + anchors + "; line 2: role: " + anchors,
		"text: &a":                    "line 1: text: " + anchors,
		"text: &a\nrole: *a":          "line 1: text: " + anchors + "; line 2: role: " + anchors,
		"text: !!null":                "line 1: text: " + tags,
		"names: !!seq [[]]":           "line 1: names: " + tags,
		"isPublic: 1":                 "line 1: isPublic: must be true or false",
		"isPublic: [true]":            "line 1: isPublic: must be true or false",
		"optional: maybe":             "line 1: optional: must be true or false",
		"age: 7":                      `line 1: age: "7" is not a duration, such as 5m, 6h or 7d`,
		"age: [7d]":                   "line 1: age: must be a duration",
		"share: NaN":                  `line 1: share: "NaN" is not a number`,
		"share: 1e999":                `line 1: share: "1e999" is not a number`,
		"count: 0x1p4":                `line 1: count: "0x1p4" is not a number`,
		"count: [1]":                  "line 1: count: must be a number",
		"count: 1.5":                  `line 1: count: "1.5" must be a whole number up to 2147483647`,
		"count: 2147483648":           `line 1: count: "2147483648" must be a whole number up to 2147483647`,
		"count: -2147483648":          `line 1: count: "-2147483648" must be a whole number up to 2147483647`,
		"labels: [a]":                 "line 1: labels: must be a mapping",
		`labels: {a: b, " a": c}`:     `line 1: labels."a": appears twice`,
		"labels: {[a]: [b]}":          `line 1: labels."": must be a name`,
		"labels: {a: }":               `line 1: labels."a": must be a string`,
		"names: {a: []}":              "line 1: names: must be a list",
		"names: [a, null]":            "line 1: names[1]: must be a string",
		"hook: [a, b]":                "line 1: hook: must be a mapping",
		"rule: {[a]: b}":              `line 1: rule."": must be a name`,
		"rule: {txet: }":              `line 1: rule."txet": unknown field; the known fields are text`,
		"hook: {name: a, nmae: b}":    `line 1: hook."nmae": ` + hookFields,
		`hook: {password: "a", x: b}`: `line 1: hook."x": ` + hookFields,
		"hook:\n password: a\n x: b":  `line 3: hook."x": ` + hookFields,
		"hook: {hunter2}":             hidden,
		"hook: {password:hunter2: a}": hidden,
		"hook: {password: a,b: c}":    hidden,
	} {
		_, err := decodeInto(new(allTypes), text)
		if want = "invalid document: " + want; !errors.Is(err, oci.ErrUnsupported) || fmt.Sprint(err) != want {
			t.Errorf("decoding %q returns %v, want %s", text, err, want)
		}
	}
}

func TestDecodeLeavesTheCallersFieldsAlone(t *testing.T) {
	src, err := settings.Parse([]byte("$schema: a"))
	if err != nil {
		t.Fatal(err)
	}
	fields := map[string]any{}
	if err := src.Decode(fields); len(fields) != 0 || err != nil {
		t.Errorf("Decode returns %v and leaves the fields %v, want none", err, fields)
	}
}

func TestLocateKeepsTheKindOfAnError(t *testing.T) {
	src, err := decodeInto(new(allTypes), "\ntext: a")
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct {
		err  error
		want string
	}{
		{oci.ErrDenied.Because("full"), "line 2: text: full"},
		{oci.ErrUnavailable.Because("no leader").Wrap(errInjected), "no leader"},
		{errInjected, errInjected.Error()},
	} {
		if got := src.Locate("text", tc.err); !errors.Is(got, tc.err) || !strings.HasPrefix(got.Error(), tc.want) {
			t.Errorf("Locate of %q returns %q, want the same kind with %q", tc.err, got, tc.want)
		}
	}
}
