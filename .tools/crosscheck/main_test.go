package main

import (
	"os"
	"strings"
	"testing"
	"testing/fstest"
)

// Each fault is in a private function of another module, where only a check of all bodies finds it.
func TestCodeThatIsNotPortable(t *testing.T) {
	for _, test := range []struct{ name, file, source, platform, want string }{
		{"Unix call", "a.go", `import "syscall"; func stop() { syscall.Kill(1, 0) }`, "windows/amd64", "undefined: syscall.Kill"},
		{"no file for the system", "a_linux.go", "func stop() {}", "windows/amd64", "build constraints exclude all Go files"},
		{"large int", "a.go", "func size() int { return 1 << 40 }", "linux/arm", "overflows"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			err := os.CopyFS(".", fstest.MapFS{
				"go.mod":         {Data: []byte("module m\ngo 1.27\nrequire example.com/a v0.0.0\nreplace example.com/a => ./a\n")},
				"m.go":           {Data: []byte(`package m; import _ "example.com/a"`)},
				"a/go.mod":       {Data: []byte("module example.com/a\ngo 1.27\n")},
				"a/" + test.file: {Data: []byte("package a; " + test.source)},
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := checkTypes(".", "linux/amd64"); err != nil {
				t.Fatalf("linux/amd64: got %v, want no error", err)
			}
			err = checkTypes(".", test.platform)
			if err == nil {
				t.Fatalf("%s: got no error, want %q", test.platform, test.want)
			}
			if !strings.Contains(err.Error(), test.want) {
				t.Errorf("%s: got %v, want %q", test.platform, err, test.want)
			}
		})
	}
}
