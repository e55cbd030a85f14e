package imagearchive

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func read(t *testing.T, f files) *Contents {
	t.Helper()
	archive, err := bundle.OpenTar(bytes.NewReader(f.toTar()))
	if err != nil {
		t.Fatal(err)
	}
	contents, err := Read(t.Context(), archive, Naming{})
	if err != nil {
		t.Fatal(err)
	}
	return contents
}

// countedProgress sums the bytes that a push or a verification reports.
type countedProgress struct {
	read    bytes.Buffer
	skipped int64
}

func (p *countedProgress) Track(r io.Reader) io.Reader { return io.TeeReader(r, &p.read) }
func (p *countedProgress) Skip(size int64)             { p.skipped += size }

func TestVerifyFindsEveryDamagedBlob(t *testing.T) {
	layerOfLayout := "blobs/sha256/" + digest.FromString("layer of amd64").Encoded()
	for layer, f := range map[string]files{layerOfLayout: layoutArchive(), "c/layer.tar": legacyArchive("layer")} {
		if err := read(t, f).Verify(noProgress{}); err != nil {
			t.Errorf("the archive with %s fails with %v; want it sound", layer, err)
		}
		for _, damaged := range []string{strings.ToUpper(f[layer]), f[layer] + "x"} {
			f[layer] = damaged
			if err := read(t, f).Verify(noProgress{}); !errors.Is(err, bundle.ErrDamaged) {
				t.Errorf("with %q as %s, the archive fails with %v; want %v", damaged, layer, err, bundle.ErrDamaged)
			}
		}
	}
}

func TestAPushCountsEachBlobAsUploadedOrSkipped(t *testing.T) {
	contents := read(t, legacyArchive("layer"))
	registry := &memoryRegistry{has: map[string]bool{}}
	var progress countedProgress

	first, firstErr := contents.Push(t.Context(), registry, &progress)
	second, err := contents.Push(t.Context(), registry, &progress)

	size := int64(progress.read.Len())
	if err := errors.Join(firstErr, err); err != nil || first != (Pushed{Blobs: 4, Bytes: size}) || second != (Pushed{}) || progress.skipped != size {
		t.Errorf("two pushes upload %+v and %+v, and skip %d bytes, %v; want 4 blobs of %d bytes once", first, second, progress.skipped, err, size)
	}
}

// refusingRegistry refuses the manifests whose tag, which may be empty, isRefused selects.
type refusingRegistry struct {
	*memoryRegistry
	isRefused func(tag string) bool
}

func (r refusingRegistry) PushManifest(ctx context.Context, repo, tag, mediaType string, d digest.Digest, body []byte) error {
	if r.isRefused(tag) {
		return errRefused
	}
	return r.memoryRegistry.PushManifest(ctx, repo, tag, mediaType, d, body)
}

func TestAnImageGetsItsTagOnlyAfterItsManifestsAndSignatures(t *testing.T) {
	for name, isRefused := range map[string]func(string) bool{
		"a manifest":        func(tag string) bool { return tag == "" },
		"a signature's tag": func(tag string) bool { return oci.AttachedTo(tag) != "" },
		"the image's tag":   func(tag string) bool { return tag == "latest" },
	} {
		registry := refusingRegistry{&memoryRegistry{has: map[string]bool{}}, isRefused}

		_, err := read(t, layoutArchive()).Push(t.Context(), registry, noProgress{})

		if !errors.Is(err, errRefused) || slices.Contains(registry.tags, "app:latest") {
			t.Errorf("the registry refuses %s, and the push sets %v, %v; want the refusal, and no app:latest", name, registry.tags, err)
		}
	}
}

// watchedArchive counts its open files, and fails the reads of one.
type watchedArchive struct {
	bundle.Archive
	unreadable string
	openFiles  atomic.Int64
}

func watchFiles(t *testing.T, f files) *watchedArchive {
	t.Helper()
	archive, err := bundle.OpenTar(bytes.NewReader(f.toTar()))
	if err != nil {
		t.Fatal(err)
	}
	return &watchedArchive{Archive: archive}
}

func (a *watchedArchive) Open(name string) (io.ReadCloser, error) {
	content, err := a.Archive.Open(name)
	if err != nil {
		return nil, err
	}

	a.openFiles.Add(1)
	file := watchedFile{Reader: content, content: content, archive: a}
	if name == a.unreadable {
		file.Reader = iotest.ErrReader(io.ErrNoProgress)
	}
	return file, nil
}

type watchedFile struct {
	io.Reader
	content io.Closer
	archive *watchedArchive
}

func (f watchedFile) Close() error {
	f.archive.openFiles.Add(-1)
	return f.content.Close()
}

// A folder may have more blobs than the process may have open files.
func TestAnImportLeavesNoFileOpen(t *testing.T) {
	for format, f := range map[string]files{"legacy": legacyArchive("layer"), "layout": layoutArchive()} {
		archive := watchFiles(t, f)

		contents, err := Read(t.Context(), archive, Naming{})
		if err == nil {
			_, err = contents.Push(t.Context(), &memoryRegistry{has: map[string]bool{}}, noProgress{})
		}

		if count := archive.openFiles.Load(); err != nil || count != 0 {
			t.Errorf("importing the %s format gives %v, and leaves %d files open; want none", format, err, count)
		}
	}
}

func TestAnUnreadableLayerIsNotTakenForAnUncompressedOne(t *testing.T) {
	archive := watchFiles(t, legacyArchive("layer"))
	archive.unreadable = "c/layer.tar"

	if _, err := Read(t.Context(), archive, Naming{}); !errors.Is(err, io.ErrNoProgress) {
		t.Errorf("reading the archive gives %v, want the layer's error", err)
	}
}
