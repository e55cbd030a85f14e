package main

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestCheckAdditions(t *testing.T) {
	const (
		aliasOfAdmin    = "import \"example.com/m/api/admin\"\ntype Pin = admin.Pin"
		aliasOfInternal = "import \"example.com/m/internal/moved\"\ntype T = moved.T"
		typeT           = "type T struct{ A int }\n"
	)
	type sources = map[string]string
	before := sources{"a": typeT, "api": aliasOfAdmin, "api/admin": "type Pin struct{}"}
	released := writeModule(t, before)
	for _, test := range []struct {
		name    string
		changed sources
		list    string
		want    []string // the end of each line
	}{
		{"private names", sources{"a": typeT + "func (T) m() {}\ntype u int\nfunc (u) M() {}"}, "# a comment\n\n", nil},
		{"internal package and program", sources{"a/internal/b": "var B int", "main": "var B int\nfunc main() {}"}, "", nil},
		{"free package behind an alias", sources{"api/admin": "type Pin struct{ Zone string }\nvar B int"}, "", nil},
		{"moved type", sources{"a": aliasOfInternal, "internal/moved": typeT}, "", nil},
		{"moved type grows", sources{"a": aliasOfInternal, "internal/moved": typeT + "func (*T) M() {}"}, "", []string{"reason:", "a.T.M"}},
		{"function, field, method", sources{"a": "type T struct{ A, B int }\nfunc (*T) M() {}\nfunc F() {}"}, "", []string{"reason:", "a.F", "a.T.B", "a.T.M"}},
		{"package", sources{"b": "type I interface{ error; M() }"}, "", []string{"reason:", "b", "b.I", "b.I.M"}},
		{"listed", sources{"a": typeT + "var B int"}, "a.B  package c needs it\n", nil},
		{"no reason", sources{"a": typeT + "var B int"}, "a.B\n", []string{"a.B gives no reason"}},
		{"stale rows", nil, "a.T released\na.B gone", []string{"names no addition", "names no addition"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			after := maps.Clone(before)
			maps.Copy(after, test.changed)
			got, err := checkAdditions(released, writeModule(t, after), test.list)
			if err != nil || !slices.EqualFunc(got, test.want, strings.HasSuffix) {
				t.Errorf("got %q, %v; want %q", got, err, test.want)
			}
		})
	}
}
