package bundle

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestAConsumerThatKnowsTheSizeCannotAcceptDamagedContent(t *testing.T) {
	want := File{Digest: digest.FromString("layer"), Size: 5}
	for _, content := range []string{"layeR", "layer2", "laye"} {
		r := NewVerifyingReader(io.NopCloser(strings.NewReader(content)), want)

		n, err := io.ReadFull(io.MultiReader(io.LimitReader(r, 4), r), make([]byte, want.Size))

		if n != 4 || !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), want.Digest.Encoded()) {
			t.Errorf("reading %q gives %d bytes, %v; want 4, and a damage that names the blob", content, n, err)
		}
	}
}

func TestABundleThatWasReadKeepsItsKeyAndCanBeWrittenAgain(t *testing.T) {
	s, b := sampleBundle(t)
	whole := s.toTar(t, b)

	read := must(Read(must(OpenTar(bytes.NewReader(whole))), nil))

	if read.Key != PublicKeyOf(testKey()) || !bytes.Equal(s.toTar(t, read), whole) {
		t.Errorf("the bundle has the key %s, or differs when it is written again; want %s, and the same bytes", read.Key, b.Key)
	}
}

func TestASignedHeaderMustDescribeTheManifestsOfItsImages(t *testing.T) {
	for want, change := range map[string]func(*Header){
		"no manifest for pos/till:v1": func(h *Header) {
			h.List.Images[0].Digest = digest.FromString("absent")
			h.List.Hash = h.List.ComputeHash()
		},
		"sha256:": func(h *Header) { h.Manifests[0].MediaType = "text/plain" },
	} {
		s, b := sampleBundle(t)
		header := must(decodeHeader(b.headerBytes))
		change(&header)
		b.headerBytes = must(json.Marshal(header))
		b.Sign(testKey())

		_, err := Read(must(OpenTar(bytes.NewReader(s.toTar(t, b)))), nil)

		checkRefusal(t, err, ErrDamaged, want)
	}
}

// watchedArchive counts its open files. With err, it opens none.
type watchedArchive struct {
	Archive
	open int
	err  error
}

func (a *watchedArchive) Open(name string) (io.ReadCloser, error) {
	content, err := a.Archive.Open(name)
	a.open++
	return struct {
		io.Reader
		io.Closer
	}{content, a}, cmp.Or(a.err, err)
}

func (a *watchedArchive) Close() error {
	a.open--
	return nil
}

func TestReadBlobsNamesAndClosesEachBlobAndHidesNoFailure(t *testing.T) {
	s, b := sampleBundle(t)
	archive := &watchedArchive{Archive: must(OpenTar(bytes.NewReader(s.toTar(t, b))))}
	var used []File
	err := b.ReadBlobs(archive, BlobHandler{Use: func(blob File, _ io.Reader) error {
		used = append(used, blob)
		return nil
	}})
	if err != nil || !slices.Equal(used, b.Blobs) || archive.open != 0 {
		t.Errorf("the handler got %v, and %d files are open, %v; want %v, and none", used, archive.open, err, b.Blobs)
	}

	archive.err = ErrTruncated
	if err := b.ReadBlobs(archive, BlobHandler{Skips: func(digest.Digest) bool { return true }}); !errors.Is(err, ErrTruncated) {
		t.Errorf("skipping the blobs of a truncated archive returns %v; want %v", err, ErrTruncated)
	}
}

func TestAFileThatLacksItsLastByteIsTruncated(t *testing.T) {
	cut := io.NewSectionReader(tarOfZeros(t, "a", 5, 0), 0, tarBlockSize+4)
	archive, err := OpenStream(cut)
	if err == nil {
		_, err = ReadFile(archive, "a", 5)
	}
	if !errors.Is(err, ErrTruncated) {
		t.Errorf("reading the file returns %v; want %v", err, ErrTruncated)
	}
}
