package main

import (
	"bytes"
	"compress/gzip"
	"io"
	"strings"
	"testing"
)

func TestPack(t *testing.T) {
	text := strings.Repeat("an archive ", 300_000)
	sizes := map[int]bool{}
	for _, builder := range []string{"docker", "podman"} {
		var layer bytes.Buffer
		if err := pack(builder, &layer, strings.NewReader(text)); err != nil {
			t.Fatal(err)
		}
		sizes[layer.Len()] = true
		z, err := gzip.NewReader(&layer)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(z); err != nil || string(got) != text {
			t.Errorf("%s: %d bytes came back as %d: %v", builder, len(text), len(got), err)
		}
	}
	if len(sizes) != 2 {
		t.Error("both builders pack alike")
	}
	if pack("nobody", io.Discard, strings.NewReader(text)) == nil {
		t.Error("packed for a builder that is not known")
	}
}
