package delta_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/mesh/delta"
)

// counted counts what is written.
type counted struct{ n int64 }

func (c *counted) Write(p []byte) (int, error) { c.n += int64(len(p)); return len(p), nil }

// tree is a layer of Go's own sources as an image's build copies them at a time; some files
// have one more line each time.
func tree(t testing.TB, built time.Time, lines int) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	n := 0
	root, err := exec.CommandContext(t.Context(), "go", "env", "GOROOT").Output()
	if err != nil {
		t.Fatal(err)
	}
	src := os.DirFS(filepath.Join(strings.TrimSpace(string(root)), "src", "net"))
	err = fs.WalkDir(src, ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := fs.ReadFile(src, path)
		if err != nil {
			return err
		}
		n++
		if n%50 == 0 {
			b = append(b[:len(b)/2:len(b)/2], append(bytes.Repeat([]byte("// changed\n"), lines), b[len(b)/2:]...)...)
		}
		if err := w.WriteHeader(&tar.Header{Name: "src/" + path, Mode: 0o644, Size: int64(len(b)), ModTime: built.Add(time.Duration(n) * time.Millisecond)}); err != nil {
			return err
		}
		_, err = w.Write(b)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// BenchmarkUpgrade makes and applies the delta of a layer's new version. DELTA_PAIRS names a folder
// with more: NAME.1.tar is the old version of NAME.2.tar.
func BenchmarkUpgrade(b *testing.B) {
	pairs := map[string][2][]byte{"sources": {tree(b, time.Unix(1e9, 0), 0), tree(b, time.Unix(2e9, 0), 1)}}
	olds, _ := filepath.Glob(filepath.Join(os.Getenv("DELTA_PAIRS"), "*.1.tar"))
	for _, old := range olds {
		name := old[:len(old)-len(".1.tar")]
		base, err := os.ReadFile(old)
		if err != nil {
			b.Fatal(err)
		}
		text, err := os.ReadFile(name + ".2.tar")
		if err != nil {
			b.Fatal(err)
		}
		pairs[filepath.Base(name)] = [2][]byte{base, text}
	}
	for name, pair := range pairs {
		base, text := pair[0], pair[1]
		var layer counted
		z := gzip.NewWriter(&layer)
		if _, err := z.Write(text); err != nil {
			b.Fatal(err)
		}
		if err := z.Close(); err != nil {
			b.Fatal(err)
		}
		var sent []byte
		b.Run(fmt.Sprintf("make/%s", name), func(b *testing.B) {
			b.SetBytes(int64(len(text)))
			for b.Loop() {
				sent = bytes.Join(compare(b, base, text), nil)
			}
			b.ReportMetric(float64(len(sent))/float64(layer.n), "sent/layer")
		})
		b.Run(fmt.Sprintf("apply/%s", name), func(b *testing.B) {
			b.SetBytes(int64(len(text)))
			for b.Loop() {
				n, err := io.Copy(io.Discard, delta.NewReader(bytes.NewReader(base), int64(len(base)), bytes.NewReader(sent)))
				if err != nil || n != int64(len(text)) {
					b.Fatal(n, err)
				}
			}
		})
	}
}
