package recode_test

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"os/exec"
	"testing"

	kgzip "github.com/klauspost/compress/gzip"
	"github.com/klauspost/pgzip"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// TestKlauspost has the ways in which programs use this family: through pgzip, which
// cuts the text, and directly.
func TestKlauspost(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	for name, text := range texts(usual) {
		t.Run("pgzip "+name, func(t *testing.T) {
			var b bytes.Buffer
			z := pgzip.NewWriter(&b)
			write(t, z, text)
			back(t, b.Bytes())
		})
	}
	for _, level := range []int{1, 5, 6, 9} {
		for name, text := range texts(level) {
			t.Run(fmt.Sprintf("%s at level %d", name, level), func(t *testing.T) {
				var b bytes.Buffer
				z, err := kgzip.NewWriterLevel(&b, level)
				if err != nil {
					t.Fatal(err)
				}
				write(t, z, text)
				r := recode.Recipe{Family: recode.Klauspost, Level: level}
				if made := inPieces(t, r, b.Bytes()); !bytes.Equal(made, b.Bytes()) {
					t.Fatalf("%d bytes became %d others", b.Len(), len(made))
				}
			})
		}
	}
}

// TestZlib has zlib itself, as python brings it, compress the texts at each level.
func TestZlib(t *testing.T) {
	if testing.Short() {
		t.Skip("runs other programs")
	}
	// The program runs a hundred times, so this bypasses any wrapper script on the path.
	python, err := exec.Command("python3", "-c", "import sys; print(sys.executable, end='')").Output()
	if err != nil {
		t.Skip("no python3, whose zlib would make the layers: ", err)
	}
	program := "import sys,gzip; sys.stdout.buffer.write(gzip.compress(sys.stdin.buffer.read(), int(sys.argv[1]), mtime=0))"
	for level := 1; level <= 9; level++ {
		for name, text := range texts(level) {
			t.Run(fmt.Sprintf("%s at level %d", name, level), func(t *testing.T) {
				t.Parallel()
				zlibFamily(t, recode.Recipe{Family: recode.Zlib, Level: level}, text, exec.Command(string(python), "-S", "-c", program, fmt.Sprint(level)))
			})
		}
	}
}

// TestGNUGzip has the program gzip do the same.
func TestGNUGzip(t *testing.T) {
	if testing.Short() {
		t.Skip("runs other programs")
	}
	program, err := exec.LookPath("gzip")
	if err != nil {
		t.Skip("no gzip, which would make the layers: ", err)
	}
	for level := 1; level <= 9; level++ {
		for name, text := range texts(level) {
			t.Run(fmt.Sprintf("%s at level %d", name, level), func(t *testing.T) {
				t.Parallel()
				zlibFamily(t, recode.Recipe{Family: recode.GNUGzip, Level: level}, text, exec.Command(program, "-c", fmt.Sprintf("-%d", level)))
			})
		}
	}
}

func zlibFamily(t *testing.T, r recode.Recipe, text []byte, program *exec.Cmd) {
	program.Stdin = bytes.NewReader(text)
	blob, err := program.Output()
	if err != nil {
		t.Fatal(err)
	}
	if made := inPieces(t, r, blob); !bytes.Equal(made, blob) {
		t.Fatalf("%d bytes became %d others", len(blob), len(made))
	}
}

type closer interface {
	Write([]byte) (int, error)
	Close() error
}

func write(t testing.TB, w closer, text []byte) {
	t.Helper()
	if _, err := w.Write(text); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
}

// back checks that a blob is recognised, by any recipe, and comes back.
func back(t testing.TB, blob []byte) recode.Recipe {
	t.Helper()
	r, err := recode.RecogniseExpanded(bytes.NewReader(blob), int64(len(blob)), recode.ExpandNone)
	if err != nil {
		t.Fatal(err)
	}
	if made := inPieces(t, r, blob); !bytes.Equal(made, blob) {
		t.Fatalf("%s: %d bytes became %d others", r, len(blob), len(made))
	}
	return r
}

// TestToolchain takes the gzip of the Go that builds the tests, which is of one family
// before 1.27 and of the other from then on.
func TestToolchain(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	var b bytes.Buffer
	write(t, gzip.NewWriter(&b), words(3<<20))
	r := back(t, b.Bytes())
	if r.Level != 6 || (r.Family != recode.Go126 && r.Family != recode.Klauspost) {
		t.Errorf("compress/gzip was recognised as %s", r)
	}
}

// TestShortLayout: the codes of blocks follow from the text, so that there is little to send.
func TestShortLayout(t *testing.T) {
	if testing.Short() {
		t.Skip("compresses large layers")
	}
	text := append(words(2<<20), fmt.Append(nil, random(1<<20))...)
	blobs := map[recode.Recipe][]byte{}
	var b bytes.Buffer
	write(t, pgzip.NewWriter(&b), text)
	blobs[recode.Recipe{Family: recode.Klauspost, Level: 5, Cut: 1 << 20}] = b.Bytes()
	if program, err := exec.LookPath("gzip"); err == nil {
		cmd := exec.Command(program, "-c")
		cmd.Stdin = bytes.NewReader(text)
		blob, err := cmd.Output()
		if err != nil {
			t.Fatal(err)
		}
		blobs[recode.Recipe{Family: recode.GNUGzip, Level: 6}] = blob
	}
	for r, blob := range blobs {
		var layout bytes.Buffer
		if err := r.Split(bytes.NewReader(blob), io.Discard, &layout); err != nil {
			t.Fatal(err)
		}
		if layout.Len() > len(blob)/500 {
			t.Errorf("%s: a layout of %d bytes for a layer of %d", r, layout.Len(), len(blob))
		}
	}
}
