package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// memorySource is a Source with one set of manifests and blobs for all repositories.
type memorySource struct {
	manifests map[digest.Digest]Manifest
	blobs     map[digest.Digest][]byte
	random    *rand.ChaCha8
}

func newMemorySource() *memorySource {
	return &memorySource{map[digest.Digest]Manifest{}, map[digest.Digest][]byte{}, rand.NewChaCha8([32]byte{})}
}

func (s *memorySource) LoadManifest(_ context.Context, _ string, d digest.Digest) (Manifest, error) {
	if m, ok := s.manifests[d]; ok {
		return m, nil
	}
	return Manifest{}, oci.ErrManifestUnknown
}

func (s *memorySource) ListReferrers(_ context.Context, _ string, subject digest.Digest) (referrers []digest.Digest, _ error) {
	for d, m := range s.manifests {
		if m.Subject != nil && m.Subject.Digest == subject {
			referrers = append(referrers, d)
		}
	}
	slices.Sort(referrers)
	return referrers, nil
}

func (s *memorySource) StatBlob(_ context.Context, _ string, d digest.Digest) (int64, error) {
	if b, ok := s.blobs[d]; ok {
		return int64(len(b)), nil
	}
	return 0, oci.ErrBlobUnknown
}

func (s *memorySource) addBlob(size int) oci.Descriptor {
	b := make([]byte, size)
	s.random.Read(b)
	s.blobs[digest.FromBytes(b)] = b
	return oci.Descriptor{MediaType: v1.MediaTypeImageLayer, Digest: digest.FromBytes(b), Size: int64(size)}
}

func (s *memorySource) addManifest(t testing.TB, fields map[string]any) oci.Descriptor {
	fields["schemaVersion"] = 2
	body := must(json.Marshal(fields))
	m, err := oci.ParseManifest("", digest.FromBytes(body), body)
	if err != nil {
		t.Fatal(err)
	}
	s.manifests[m.Digest] = Manifest{m, body}
	return oci.Descriptor{MediaType: m.MediaType, Digest: m.Digest, Size: m.Size}
}

func (s *memorySource) addImage(t testing.TB, subject *oci.Descriptor, layers ...oci.Descriptor) oci.Descriptor {
	return s.addManifest(t, map[string]any{"config": s.addBlob(40), "layers": layers, "subject": subject})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func testKey() ed25519.PrivateKey { return ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)) }

func (s *memorySource) build(t testing.TB, have map[digest.Digest]bool, images ...sitelist.Image) *Bundle {
	t.Helper()
	list := sitelist.List{Format: sitelist.Format, Centre: "centre/1", Index: 7, Images: images}
	list.Hash = list.ComputeHash()
	b, err := Build(context.Background(), s, Draft{Scope: Scope{Site: "ship-3"}, List: list, Created: time.Unix(1e9, 0), Host: "centre.example", Have: have})
	if err != nil {
		t.Fatal(err)
	}
	b.Sign(testKey())
	return b
}

func (s *memorySource) write(t testing.TB, b *Bundle, w Writer) {
	t.Helper()
	err := b.WriteHead(w)
	for _, blob := range b.Blobs {
		err = errors.Join(err, b.WriteBlob(w, blob, bytes.NewReader(s.blobs[blob.Digest])))
	}
	if err = errors.Join(err, w.Finish()); err != nil {
		t.Fatal(err)
	}
}

func (s *memorySource) toTar(t testing.TB, b *Bundle) []byte {
	var archive bytes.Buffer
	s.write(t, b, NewTarWriter(&archive, b.Created))
	return archive.Bytes()
}

// sampleBundle has an image with a referrer, an empty blob, and a blob that fills its tar blocks.
func sampleBundle(t testing.TB) (*memorySource, *Bundle) {
	s := newMemorySource()
	image := s.addImage(t, nil, s.addBlob(700), s.addBlob(0), s.addBlob(1024))
	s.addImage(t, &image)
	return s, s.build(t, nil, sitelist.Image{Repo: "pos/till", Tag: "v1", Digest: image.Digest})
}

// verify reads a whole archive, and trusts only testKey.
func verify(a Archive, err error) error {
	if err != nil {
		return err
	}
	b, err := Read(a, func(key PublicKey) error {
		if key != PublicKeyOf(testKey()) {
			return errors.New("foreign key")
		}
		return nil
	})
	if err != nil {
		return err
	}
	if _, err := b.AssumedBlobs(context.Background()); err != nil {
		return err
	}
	return b.ReadBlobs(a, BlobHandler{})
}

func verifyFile(archive []byte) error   { return verify(OpenTar(bytes.NewReader(archive))) }
func verifyStream(archive []byte) error { return verify(OpenStream(bytes.NewReader(archive))) }

func verifyFolder(path string) error {
	root := must(os.OpenRoot(path))
	defer root.Close()
	return verify(OpenFolder(root), nil)
}

func compress(b []byte) []byte {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	w.Write(b)
	w.Close()
	return out.Bytes()
}

func isDefect(err error) bool { return errors.Is(err, ErrDamaged) || errors.Is(err, ErrTruncated) }

func TestFlipOrCutAnywhereIsDetected(t *testing.T) {
	s, b := sampleBundle(t)
	whole := s.toTar(t, b)
	compressed := compress(whole)
	for name, check := range map[string]func([]byte) error{"file": verifyFile, "stream": verifyStream} {
		if err := errors.Join(check(whole), check(compressed)); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		random := rand.New(rand.NewPCG(34, 1))
		for range 300 {
			at, bit := random.IntN(len(whole)), byte(1)<<random.IntN(8)
			flipped := slices.Clone(whole)
			flipped[at] ^= bit
			// The two bytes that end the checksum of a tar header have no meaning, and no checksum covers them.
			isTerminator := at%tarBlockSize == 154 || at%tarBlockSize == 155
			if err := check(flipped); !isDefect(err) && (err != nil || !isTerminator) {
				t.Fatalf("%s with bit %#x of byte %d flipped: %v", name, bit, at, err)
			}
			if err := check(whole[:at]); !isDefect(err) {
				t.Fatalf("%s cut at %d: %v", name, at, err)
			}
		}
		for at := 0; at < len(whole); at += tarBlockSize { // tar.Reader takes some of these for the end
			if err := check(whole[:at]); !isDefect(err) {
				t.Fatalf("%s cut at block %d: %v", name, at/tarBlockSize, err)
			}
		}
		for range 30 {
			at := 10 + random.IntN(len(compressed)-10) // after gzip's header, which has no checksum
			flipped := slices.Clone(compressed)
			flipped[at] ^= 0xff
			if flipErr, cutErr := check(flipped), check(compressed[:at]); !isDefect(flipErr) || !isDefect(cutErr) {
				t.Fatalf("compressed %s at %d: flipped: %v; cut: %v", name, at, flipErr, cutErr)
			}
		}
		if err := check(slices.Concat(whole, whole)); !isDefect(err) {
			t.Errorf("%s of two bundles: %v", name, err)
		}
	}
}

func TestFolderWithSplitFiles(t *testing.T) {
	s, b := sampleBundle(t)
	path := filepath.Join(t.TempDir(), "b1")
	s.write(t, b, must(CreateFolder(path, 512)))
	if _, err := CreateFolder(path, 0); err == nil {
		t.Error("a second export would mix its files with the first")
	}
	var repacked bytes.Buffer // as a user's tar would: in another order, with folders
	w := tar.NewWriter(&repacked)
	if err := errors.Join(w.AddFS(os.DirFS(path)), w.Close(), verifyFolder(path)); err != nil {
		t.Fatal(err)
	}
	if err := verifyFile(repacked.Bytes()); err != nil {
		t.Errorf("the folder in a tar archive: %v", err)
	}
	parts := 0
	fs.WalkDir(os.DirFS(path), ".", func(name string, entry fs.DirEntry, _ error) error {
		if name != strings.ToLower(name) || strings.Contains(name, ":") {
			t.Errorf("FAT32 cannot hold the name %s", name)
		}
		if entry.IsDir() {
			return nil
		}
		file := filepath.Join(path, name)
		intact := must(os.ReadFile(file))
		if strings.HasPrefix(name, partsFolder) {
			parts++
		}
		damages := [][]byte{append(slices.Clone(intact), 0)}
		if n := len(intact); n > 0 {
			damages = append(damages, intact[:n-1], append(slices.Clone(intact[:n-1]), intact[n-1]^1))
		}
		for i, damaged := range damages {
			os.WriteFile(file, damaged, 0o644)
			if err := verifyFolder(path); !isDefect(err) {
				t.Errorf("damage %d of %s: %v", i, name, err)
			}
		}
		os.Remove(file)
		if err := verifyFolder(path); !isDefect(err) && (name != HeaderFile || !errors.Is(err, ErrUnsigned)) {
			t.Errorf("without %s: %v", name, err)
		}
		return os.WriteFile(file, intact, 0o644)
	})
	if parts != 4 {
		t.Errorf("blobs of 700 and 1024 bytes have %d parts of 512, want 4", parts)
	}
}

func TestFolderWithoutParent(t *testing.T) {
	parent := filepath.Join(t.TempDir(), "usb")
	if _, err := CreateFolder(filepath.Join(parent, "b1"), 0); err == nil || !strings.Contains(err.Error(), "mount or create "+parent+" first") {
		t.Errorf("a folder on a drive that is not mounted: %v", err)
	}
}

func TestUnfinishedFolder(t *testing.T) {
	_, b := sampleBundle(t)
	path := filepath.Join(t.TempDir(), "b1")
	w := must(CreateFolder(path, 0))
	if err := b.WriteHead(w); err != nil {
		t.Fatal(err)
	}
	if err := verifyFolder(path); err == nil || !strings.Contains(err.Error(), "did not finish") {
		t.Errorf("a folder before Finish: %v", err)
	}
	if err := w.Discard(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("after Discard: %v", err)
	}
}

func TestSignedButUnusableHeaders(t *testing.T) {
	for _, c := range []struct {
		name, old, new string
		want           error
	}{
		{"a newer format", `{"format":1,`, `{"format":2,`, ErrNewerFormat},
		{"no deltas", `{"format":1,`, `{"format":1,"requires":["deltas"],`, ErrDamaged},
		{"deltas and volumes", `{"format":1,`, `{"format":1,"requires":["deltas","volumes"],`, ErrNewerFormat},
		{"volumes", `{"format":1,`, `{"format":1,"requires":["volumes"],`, ErrNewerFormat},
		{"an unknown field", `{"format":1,`, `{"format":1,"note":"ignored",`, nil},
		{"a path as a digest", `"blobs":[{"digest":"`, `"blobs":[{"digest":"../../`, ErrDamaged},
		{"a changed list", `"tag":"v1"`, `"tag":"v2"`, ErrDamaged},
		{"control characters in the scope", `"ship-3"`, `"\u001b[2J"`, ErrDamaged},
	} {
		s, b := sampleBundle(t)
		b.headerBytes = bytes.Replace(b.headerBytes, []byte(c.old), []byte(c.new), 1)
		b.Sign(testKey())
		if err := verifyStream(s.toTar(t, b)); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestContentOfAnEntry(t *testing.T) {
	s := newMemorySource()
	shared := s.addBlob(100)
	amd64, arm64 := s.addImage(t, nil, shared, s.addBlob(100)), s.addImage(t, nil, shared, s.addBlob(100))
	amd64.Platform, arm64.Platform = &v1.Platform{OS: "linux", Architecture: "amd64"}, &v1.Platform{OS: "linux", Architecture: "arm64"}
	index := s.addManifest(t, map[string]any{"manifests": []oci.Descriptor{amd64, arm64}})
	s.addImage(t, &amd64)
	sbom := s.addImage(t, &arm64)
	s.blobs[index.Digest] = s.manifests[index.Digest].Body
	signature := s.addImage(t, &sbom, index) // has a manifest as a layer
	image := sitelist.Image{Repo: "docker.io/library/app", Tag: "v1", Digest: index.Digest, Platforms: []string{"linux/arm64"}}
	archive := must(OpenStream(bytes.NewReader(s.toTar(t, s.build(t, map[digest.Digest]bool{shared.Digest: true}, image)))))
	b := must(Read(archive, nil))
	if err := b.ReadBlobs(archive, BlobHandler{}); err != nil {
		t.Fatal(err)
	}
	var order []digest.Digest
	for _, m := range must(CollectContent(t.Context(), b, image)).Manifests {
		order = append(order, m.Digest)
	}
	if want := []digest.Digest{signature.Digest, sbom.Digest, arm64.Digest, index.Digest}; !slices.Equal(order, want) || len(b.Manifests) != 4 {
		t.Errorf("the bundle has %d manifests, and the entry %v, want %v", len(b.Manifests), order, want)
	}
	if assumed := must(b.AssumedBlobs(t.Context())); len(assumed) != 1 || assumed[0].Digest != shared.Digest || len(b.Blobs) != 5 {
		t.Errorf("the bundle assumes %v, and holds %v", assumed, b.Blobs)
	}
	if !bytes.Contains(b.indexBytes, []byte(`"io.containerd.image.name":"docker.io/library/app:v1"`)) {
		t.Errorf("index.json lacks the mirrored name: %s", b.indexBytes)
	}
	image.Platforms = []string{"linux/amr64"}
	mistyped := Draft{Scope: b.Scope, List: sitelist.List{Images: []sitelist.Image{image}}}
	if _, err := Build(t.Context(), s, mistyped); err == nil || !strings.Contains(err.Error(), "app:v1 cannot be exported, because it has no image for linux/amr64") {
		t.Errorf("an index without the platform: %v", err)
	}
	delete(s.blobs, shared.Digest)
	if _, err := Build(t.Context(), s, Draft{Scope: b.Scope, List: b.List}); !errors.Is(err, oci.ErrBlobUnknown) || !strings.Contains(err.Error(), "app:v1") {
		t.Errorf("an image with a lost blob: %v", err)
	}
}

func TestSkippedBlobsNeedNotBePresent(t *testing.T) {
	s, b := sampleBundle(t)
	skipped := b.Blobs[1].Digest
	partial := *b
	partial.Blobs = slices.Delete(slices.Clone(b.Blobs), 1, 2)
	for _, body := range [][]byte{s.toTar(t, b), s.toTar(t, &partial)} {
		archive, used := must(OpenStream(bytes.NewReader(body))), 0
		err := must(Read(archive, nil)).ReadBlobs(archive, BlobHandler{
			Skips: func(d digest.Digest) bool { return d == skipped },
			Use:   func(File, io.Reader) error { used++; return nil },
		})
		if err != nil || used != len(partial.Blobs) {
			t.Errorf("%d of %d blobs were used: %v", used, len(partial.Blobs), err)
		}
	}
	if err := verifyStream(s.toTar(t, &partial)); !isDefect(err) {
		t.Errorf("without a blob that is needed: %v", err)
	}
}

func TestNamesLeadNowhere(t *testing.T) {
	outside := filepath.Join(t.TempDir(), "outside")
	os.WriteFile(outside, []byte("private"), 0o600)
	var body bytes.Buffer
	w := tar.NewWriter(&body)
	for name, target := range map[string]string{"absolute": outside, "up": "../../outside", "loop": "loop"} {
		w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target})
	}
	w.Close()
	folder := t.TempDir()
	os.Symlink(outside, filepath.Join(folder, "absolute"))
	root := must(os.OpenRoot(folder))
	defer root.Close()
	for _, archive := range []Archive{must(OpenTar(bytes.NewReader(body.Bytes()))), OpenFolder(root)} {
		for _, name := range []string{"absolute", "up", "loop", outside, "../" + filepath.Base(filepath.Dir(outside)) + "/outside", "."} {
			if content, err := ReadFile(archive, name, 100); err == nil {
				t.Errorf("%T read %q from %s", archive, content, name)
			}
		}
	}
}

func TestOtherCompressionIsNamed(t *testing.T) {
	for program, magic := range map[string]string{"zstd": "\x28\xb5\x2f\xfd", "xz": "\xfd7zXZ\x00", "bzip2": "BZh91AY&SY"} {
		if err := verifyFile([]byte(magic)); !strings.Contains(fmt.Sprint(err), program+" -dc") {
			t.Errorf("%s: %v", program, err)
		}
	}
}

func TestArchivesThatWereRepacked(t *testing.T) {
	s, b := sampleBundle(t)
	parent := t.TempDir()
	s.write(t, b, must(CreateFolder(filepath.Join(parent, "b1"), 0)))
	if err := os.WriteFile(filepath.Join(parent, "._b1"), []byte("attributes of macOS"), 0o600); err != nil {
		t.Fatal(err)
	}
	var nested bytes.Buffer
	w := tar.NewWriter(&nested)
	if err := errors.Join(w.AddFS(os.DirFS(parent)), w.Close(), verifyFile(nested.Bytes())); err != nil {
		t.Errorf("a tar archive of the bundle's folder: %v", err)
	}
	for start, want := range map[string]string{"PK\x03\x04": "zip file", "\xff\xfef\x00l\x00": "PowerShell"} {
		if err := verifyFile([]byte(start)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestKeys(t *testing.T) {
	public := PublicKeyOf(testKey())
	if parsed, err := ParsePublicKey(public.String()); err != nil || parsed != public {
		t.Errorf("got %v, %v", parsed, err)
	}
	for _, text := range []string{"", public.ID(), public.String() + "A", public.String()[:40], strings.TrimPrefix(public.String(), keyPrefix)} {
		if _, err := ParsePublicKey(text); err == nil {
			t.Errorf("%q is accepted as a key", text)
		}
	}
	file := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: must(x509.MarshalPKCS8PrivateKey(testKey()))})
	if key, err := ParsePrivateKey(file); err != nil || !key.Equal(testKey()) {
		t.Errorf("a key in PEM: %v", err)
	}
	if _, err := ParsePrivateKey([]byte(public.String())); err == nil {
		t.Error("a public key is accepted as a private one")
	}
}

func FuzzArchive(f *testing.F) {
	s, b := sampleBundle(f)
	f.Add(s.toTar(f, b))
	f.Add(compress(s.toTar(f, b)))
	f.Fuzz(func(t *testing.T, archive []byte) {
		// A file may have any order, so it is accepted at least where a stream is.
		if fileErr, streamErr := verifyFile(archive), verifyStream(archive); streamErr == nil && fileErr != nil && !isDefect(fileErr) {
			t.Errorf("as a file: %v", fileErr)
		}
	})
}

// FuzzHeader signs each input, because FuzzArchive cannot get past the signature.
func FuzzHeader(f *testing.F) {
	s, b := sampleBundle(f)
	f.Add(b.headerBytes)
	f.Fuzz(func(t *testing.T, header []byte) {
		changed := *b
		changed.headerBytes = header
		changed.Sign(testKey())
		if err := verifyStream(s.toTar(t, &changed)); err != nil && !isDefect(err) && !errors.Is(err, ErrNewerFormat) {
			t.Errorf("an error without a known cause: %v", err)
		}
	})
}

func TestAnUntrustedHeaderIsNotParsed(t *testing.T) {
	s, b := sampleBundle(t)
	b.headerBytes = []byte("no header")
	b.Sign(testKey())
	archive := must(OpenStream(bytes.NewReader(s.toTar(t, b))))
	if _, err := Read(archive, func(PublicKey) error { return oci.ErrDenied }); !errors.Is(err, oci.ErrDenied) {
		t.Error(err)
	}
}

func TestAListedReferrerMustNameItsSubject(t *testing.T) {
	s, b := sampleBundle(t)
	header := b.headerBytes
	good := b.Referrers[0]
	for name, bad := range map[string]Referrer{
		"absent":          {good.Repo, good.Subject, digest.FromString("absent")},
		"no subject":      {good.Repo, good.Subject, good.Subject},
		"another subject": {good.Repo, good.Digest, good.Digest},
	} {
		b.headerBytes = bytes.Replace(header, must(json.Marshal(good)), must(json.Marshal(bad)), 1)
		b.Sign(testKey())
		if _, err := Read(must(OpenStream(bytes.NewReader(s.toTar(t, b)))), nil); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
