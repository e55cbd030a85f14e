package main

import (
	"archive/tar"
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestRecipe(t *testing.T) {
	var archive bytes.Buffer
	w := tar.NewWriter(&archive)
	if err := w.WriteHeader(&tar.Header{Name: "file", Size: 3 << 20}); err != nil {
		t.Fatal(err)
	}
	for i := range 3 << 20 / 16 { // text that compresses to more than Recognise looks at
		if _, err := fmt.Fprintf(w, "%16x", uint64(i)*0x9e3779b97f4a7c15); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "layer")
	of := func(layer []byte) (string, error) {
		if err := os.WriteFile(path, layer, 0o600); err != nil {
			t.Fatal(err)
		}
		return recipe(path)
	}
	for builder, want := range map[string]string{"docker": "go1.26/6", "podman": "klauspost/5/1048576"} {
		var layer bytes.Buffer
		if err := pack(builder, &layer, bytes.NewReader(archive.Bytes())); err != nil {
			t.Fatal(err)
		}
		if got, err := of(layer.Bytes()); got != want || err != nil {
			t.Errorf("%s: %q, %v", builder, got, err)
		}
		other := bytes.Clone(layer.Bytes())
		other[len(other)-1] ^= 1 // the length that it states
		if got, err := of(other); err == nil {
			t.Errorf("%s: %q for a layer that cannot be made again", builder, got)
		}
	}
	if got, err := of([]byte("\x28\xb5\x2f\xfd")); got != "none" || err != nil {
		t.Errorf("zstd: %q, %v", got, err)
	}
	if got, err := of(archive.Bytes()); got != "plain" || err != nil {
		t.Errorf("no compression: %q, %v", got, err)
	}
}
