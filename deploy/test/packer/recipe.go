package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/flotilla-registry/flotilla/mesh/recode"
)

// recipe says how the layer in a file was compressed, "none" where no known encoder makes it. It makes the whole layer
// again, since that a recipe fits the beginning proves little.
func recipe(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return "", err
	}
	// The archives within a layer say nothing about its builder.
	found, err := recode.RecogniseExpanded(file, info.Size(), recode.ExpandNone)
	if errors.Is(err, recode.ErrUnknown) {
		return "none", nil
	}
	if err != nil {
		return "", err
	}
	var layout bytes.Buffer
	want := sha256.New()
	made := sha256.New()
	again := found.NewWriter(made, &layout)
	// The writer reads the layout that belongs to a piece of text before Split adds more.
	if err := found.Split(io.TeeReader(file, want), again, &layout); errors.Is(err, recode.ErrUnknown) {
		return "none", nil
	} else if err != nil {
		return "", fmt.Errorf("it begins as %s makes it, but then: %w", found, err)
	}
	if err := again.Close(); err != nil {
		return "", fmt.Errorf("it begins as %s makes it, but then: %w", found, err)
	}
	if !bytes.Equal(want.Sum(nil), made.Sum(nil)) {
		return "", fmt.Errorf("it begins as %s makes it, but sha256:%x became sha256:%x", found, want.Sum(nil), made.Sum(nil))
	}
	return found.String(), nil
}
