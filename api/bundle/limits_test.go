package bundle

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func checkRefusal(t *testing.T, err, kind error, message string) {
	t.Helper()
	if !errors.Is(err, kind) || !strings.Contains(err.Error(), message) {
		t.Errorf("got %v, want %q", err, message)
	}
}

// zeroPadded is a file that has endless zeros after its bytes.
type zeroPadded []byte

func (z zeroPadded) ReadAt(p []byte, offset int64) (int, error) {
	clear(p)
	copy(p, z[min(offset, int64(len(z))):])
	return len(p), nil
}

// tarOfZeros returns a tar archive with one file of zeros, which are made as they are read.
func tarOfZeros(t *testing.T, name string, size, trailingBytes int64) *io.SectionReader {
	var header bytes.Buffer
	if err := tar.NewWriter(&header).WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size}); err != nil {
		t.Fatal(err)
	}
	padding := -size & (tarBlockSize - 1)
	return io.NewSectionReader(zeroPadded(header.Bytes()), 0, int64(header.Len())+size+padding+2*tarBlockSize+trailingBytes)
}

func TestLimitsOfFileSizes(t *testing.T) {
	const headerMessage = `"flotilla/bundle.json" is larger than 67108864 bytes`
	for _, c := range []struct {
		size int64
		want string
	}{{maxHeaderBytes + 1, headerMessage}, {maxBlobBytes + 1, "is larger than 16 TiB"}} {
		checkRefusal(t, verify(OpenTar(tarOfZeros(t, HeaderFile, c.size, 0))), ErrDamaged, c.want)
		checkRefusal(t, verify(OpenStream(tarOfZeros(t, HeaderFile, c.size, 0))), ErrDamaged, c.want)
	}
	s, b := sampleBundle(t)
	folder := filepath.Join(t.TempDir(), "b1")
	s.write(t, b, must(CreateFolder(folder, 0)))
	for _, c := range []struct {
		name string
		size int64
		want string
	}{
		{signatureFile, maxSignatureBytes, "is not an Ed25519 signature"},
		{signatureFile, maxSignatureBytes + 1, `"flotilla/bundle.sig" is larger than 4096 bytes`},
		{HeaderFile, maxHeaderBytes + 1, headerMessage},
	} {
		if err := os.Truncate(filepath.Join(folder, c.name), c.size); err != nil {
			t.Fatal(err)
		}
		checkRefusal(t, verifyFolder(folder), ErrDamaged, c.want)
	}
}

func TestLimitOfTrailingZeros(t *testing.T) {
	if _, err := OpenTar(tarOfZeros(t, "a", 1, 10<<10)); err != nil {
		t.Errorf("an archive that is filled to a record: %v", err)
	}
	_, err := OpenTar(tarOfZeros(t, "a", 1, maxTrailingBytes+1))
	checkRefusal(t, err, ErrDamaged, "other data follows its end")

	withData := must(io.ReadAll(tarOfZeros(t, "a", 1, 100<<10)))
	withData[4*tarBlockSize] = 1 // far more zeros follow than one read returns
	_, err = OpenTar(bytes.NewReader(withData))
	checkRefusal(t, err, ErrDamaged, "other data follows its end")
}

// TestLimitOfTarEntries starts the scanner's count near the limit, because half a million headers take
// too long under the race detector. OpenTar uses the same scanner.
func TestLimitOfTarEntries(t *testing.T) {
	s, b := sampleBundle(t)
	whole, entries := s.toTar(t, b), 4+len(b.Manifests)+len(b.Blobs)
	verifyAfter := func(earlierEntries int) error {
		a := must(OpenStream(bytes.NewReader(whole)))
		a.(*streamArchive).scanner.entries = earlierEntries
		return verify(a, nil)
	}
	if err := verifyAfter(maxTarEntries - entries); err != nil {
		t.Errorf("at the limit: %v", err)
	}
	checkRefusal(t, verifyAfter(maxTarEntries-entries+1), ErrDamaged, "more than 500000 entries")
}

func TestLimitsOfASignedHeader(t *testing.T) {
	emptyElements := func(n int) json.RawMessage { return json.RawMessage("[{}" + strings.Repeat(",{}", n-1) + "]") }
	filesOf := func(n int, size int64) (files []File) {
		for i := range n {
			files = append(files, File{Digest: digest.FromString(fmt.Sprint(i)), Size: size})
		}
		return files
	}
	const largestManifests = MaxManifestBytes / oci.MaxManifest
	s, b := sampleBundle(t)
	for _, c := range []struct {
		field string
		value any
		want  string
	}{
		{"manifests", emptyElements(MaxManifests + 1), "at most 100000 manifests"},
		{"referrers", emptyElements(MaxManifests + 1), "at most 100000 referrers"},
		{"blobs", emptyElements(MaxBlobs + 1), "at most 200000 blobs"},
		{"manifests", filesOf(largestManifests, oci.MaxManifest), "is missing"}, // the header itself is accepted
		{"manifests", filesOf(largestManifests+1, oci.MaxManifest), "take at most 128 MiB"},
		{"manifests", filesOf(1, oci.MaxManifest+1), "must have 0 to 4194304"},
		{"index", filesOf(1, maxIndexBytes+1)[0], "must have 0 to 33554432"},
		{"blobs", filesOf(1, maxBlobBytes+1), "must have 0 to 17592186044416"},
		{"blobs", filesOf(1, -1), "has -1 bytes"},
		{"blobs", append(filesOf(1, 1), filesOf(1, 1)...), "is listed twice"},
		{"list", map[string]any{"format": sitelist.Format, "images": emptyElements(sitelist.MaxImages + 1)}, "more than the limit of 10000"},
		{"scope", Scope{Repos: make([]string, maxScopePatterns+1)}, "at most 100 patterns"},
	} {
		var fields map[string]any
		if err := json.Unmarshal(b.headerBytes, &fields); err != nil {
			t.Fatal(err)
		}
		fields[c.field] = c.value
		changed := *b
		changed.headerBytes = must(json.Marshal(fields))
		changed.Sign(testKey())
		checkRefusal(t, verifyStream(s.toTar(t, &changed)), ErrDamaged, c.want)
	}
	if err := checkCounts(MaxManifests, MaxManifests, MaxBlobs); err != nil {
		t.Errorf("at the limits: %v", err)
	}
}

// TestLimitsOfAnExport adds one image to a bundle that has reached a limit.
func TestLimitsOfAnExport(t *testing.T) {
	s, sample := sampleBundle(t)
	for want, fill := range map[string]func(*builder){
		"100000 manifests": func(b *builder) { b.bundle.Manifests = make([]File, MaxManifests) },
		"100000 referrers": func(b *builder) { b.bundle.Referrers = make([]Referrer, MaxManifests) },
		"200000 blobs":     func(b *builder) { b.bundle.Blobs = make([]File, MaxBlobs) },
		"128 MiB":          func(b *builder) { b.manifestBytes = MaxManifestBytes },
	} {
		b := &builder{bundle: newBundle(Header{}), source: s, repoOf: map[digest.Digest]string{}}
		fill(b)
		checkRefusal(t, b.addImage(t.Context(), sample.List.Images[0]), oci.ErrUnsupported, want+": export fewer tags")
	}
}
