package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// The released module has packages a and b. In the moved module, a's types live in an
// internal package, one of them under a new name, and a keeps aliases.
const (
	declarations = `
type Pin struct { Zone string; Size Size }
func (Pin) Key() string { return "" }
func (*Pin) Reset() {}
type Size int
type Store interface { Get() Pin }
type Box[T any] struct { Value T }
`
	functions = `
const Limit = 3
func Add(Pin) error { return nil }
func Boxed() Box[Size] { return Box[Size]{} }
`
	aliases = `
import "example.com/m/internal/moved"
type Pin = moved.Pin
type Size = moved.Bytes
type Store = moved.Store
type Box[T any] = moved.Box[T]
`
	importer = `
import "example.com/m/a"
type Pin = a.Pin
func List() []a.Pin { return nil }
`
)

// writeModule writes a module with one file for each package, and returns its directory.
func writeModule(t *testing.T, sources map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	files := map[string]string{"go.mod": "module example.com/m\n\ngo 1.26\n"}
	for path, source := range sources {
		files[path+"/source.go"] = "package " + filepath.Base(path) + "\n" + source
	}
	for name, content := range files {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestFindBreaks(t *testing.T) {
	released := writeModule(t, map[string]string{"a": declarations + functions, "b": importer, "internal/gone": "func Private() {}"})
	for _, test := range []struct{ name, pkg, from, to, want string }{
		{name: "types moved behind aliases"},
		{"field added", "internal/moved", "Zone string", "Zone, Repo string", ""},
		{"field removed", "internal/moved", "Zone string;", "", "a.Pin.Zone: removed"},
		{"field type changed", "internal/moved", "Zone string", "Zone int", "a.Pin.Zone: changed from string to int"},
		{"no longer comparable", "internal/moved", "Zone string", "Zone string; tags []string", "a.Pin: old is comparable, new is not"},
		{"method removed", "internal/moved", "Reset", "reset", "(*a.Pin).Reset: removed"},
		{"method changed", "internal/moved", "Key()", "Key(int)", "a.Pin.Key: changed from func() string to func(int) string"},
		{"interface extended", "internal/moved", "Get() Pin", "Get() Pin; Put()", "internal/moved.Store.Put: added"},
		{"renamed type changed", "internal/moved", "Bytes int", "Bytes string", "a.Size: changed from int to string"},
		{"generic field removed", "internal/moved", "Value T", "value T", "a.Box.Value: removed"},
		{"function removed", "a", "func Add", "func add", "a.Add: removed"},
		{"function changed", "a", "Add(Pin)", "Add(*Pin)", "a.Add: changed from func(a.Pin) error to func(*a.Pin) error"},
		{"constant changed", "a", "Limit = 3", "Limit = 4", "a.Limit: value changed from 3 to 4"},
		{"alias removed", "a", "type Store = moved.Store", "", "a.Store: removed"},
		{"alias became a distinct type", "b", "Pin = a.Pin", "Pin a.Pin", "b.Pin: changed from a.Pin to b.Pin"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			sources := map[string]string{
				"a": aliases + functions, "b": importer,
				"internal/moved": strings.NewReplacer("Size Size", "Size Bytes", "type Size", "type Bytes").Replace(declarations),
			}
			if test.pkg != "" {
				sources[test.pkg] = strings.Replace(sources[test.pkg], test.from, test.to, 1)
			}
			var want []string
			if test.want != "" {
				want = []string{filepath.Base(released) + " " + test.want}
			}
			if got, err := findBreaks([]string{released}, writeModule(t, sources)); err != nil || !slices.Equal(got, want) {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		})
	}
}

func TestRemovedPackage(t *testing.T) {
	released := writeModule(t, map[string]string{"a": "var A int", "b": "var B int"})
	got, err := findBreaks([]string{released}, writeModule(t, map[string]string{"a": "var A int"}))
	if err != nil {
		t.Fatal(err)
	}
	want := []string{filepath.Base(released) + " b.B: removed"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// The releases share the types of their dependencies, which must neither hide a change nor invent one.
func TestSeveralReleases(t *testing.T) {
	const current = `import ("io"; "errors"); func Copy(io.Reader) { _ = errors.New("") }`
	changed := writeModule(t, map[string]string{"a": strings.Replace(current, "Reader", "Writer", 1)})
	same := writeModule(t, map[string]string{"a": current})
	larger := writeModule(t, map[string]string{"a": current + "; var End = io.EOF"})
	got, err := findBreaks([]string{changed, same, larger}, same)
	if err != nil {
		t.Fatal(err)
	}
	want := []string{
		filepath.Base(changed) + " a.Copy: changed from func(io.Writer) to func(io.Reader)",
		filepath.Base(larger) + " a.End: removed",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A module that cannot be loaded must not pass as one without breaks.
func TestLoadErrors(t *testing.T) {
	valid := writeModule(t, map[string]string{"a": "var A int"})
	for _, invalid := range []string{writeModule(t, map[string]string{"a": "var A missing"}), writeModule(t, nil), t.TempDir()} {
		if got, err := findBreaks([]string{invalid}, valid); err == nil {
			t.Errorf("got %q and no error", got)
		}
	}
}
