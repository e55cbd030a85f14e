package bundle

import (
	"bytes"
	"errors"
	"io"
	"io/fs"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Bundle is everything of a bundle but its blobs.
type Bundle struct {
	Header
	Key PublicKey // has signed the header

	headerBytes, signature, indexBytes []byte
	manifests                          map[digest.Digest]Manifest
	referrers                          map[subjectKey][]digest.Digest
}

func newBundle(h Header) *Bundle {
	b := &Bundle{Header: h, manifests: map[digest.Digest]Manifest{}, referrers: map[subjectKey][]digest.Digest{}}
	for _, r := range h.Referrers {
		key := subjectKey{r.Repo, r.Subject}
		b.referrers[key] = append(b.referrers[key], r.Digest)
	}
	return b
}

// Read reads and verifies a bundle up to its blobs, which ReadBlobs reads next. checkKey decides
// whether the signer is trusted, before anything that it signed is parsed. If checkKey is nil, Read
// proves only that the bundle is intact.
func Read(a Archive, checkKey func(PublicKey) error) (*Bundle, error) {
	headerBytes, err := ReadFile(a, HeaderFile, maxHeaderBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, ErrUnsigned
	} else if err != nil {
		return nil, err
	}
	signature, err := ReadFile(a, signatureFile, maxSignatureBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, damagedError("it has no signature; its export or a copy did not finish")
	} else if err != nil {
		return nil, err
	}
	key, err := verifySignature(signature, headerBytes)
	if err == nil && checkKey != nil {
		err = checkKey(key)
	}
	if err != nil {
		return nil, err
	}
	header, err := decodeHeader(headerBytes)
	if err != nil {
		return nil, err
	}
	b := newBundle(header)
	b.Key = key
	b.headerBytes = headerBytes
	b.signature = signature
	if err := b.readLayoutAndManifests(a); err != nil {
		return nil, err
	}
	return b, nil
}

func (b *Bundle) readLayoutAndManifests(a Archive) (err error) {
	if _, err := readVerified(a, LayoutFile, File{Digest: digest.FromString(layoutContent), Size: int64(len(layoutContent))}); err != nil {
		return err
	}
	if b.indexBytes, err = readVerified(a, IndexFile, b.Index); err != nil {
		return err
	}
	for _, f := range b.Manifests {
		body, err := readVerified(a, blobPath(f.Digest), f)
		if err != nil {
			return err
		}
		m, err := oci.ParseManifest(f.MediaType, f.Digest, body)
		if err != nil {
			return damagedError("%s: %v", f.Digest, err)
		}
		b.manifests[f.Digest] = Manifest{m, body}
	}
	for _, image := range b.List.Images {
		if _, ok := b.manifests[image.Digest]; !ok {
			return damagedError("the header lists no manifest for %s", image.Name())
		}
	}
	for _, r := range b.Referrers {
		if m, ok := b.manifests[r.Digest]; !ok || m.Subject == nil || m.Subject.Digest != r.Subject {
			return damagedError("the header lists a referrer without its manifest")
		}
	}
	return nil
}

// BlobHandler says what ReadBlobs does with each blob. The zero value verifies all of them.
type BlobHandler struct {
	// Skips, if set, reports that a blob is not needed, so it is neither read nor required.
	Skips func(digest.Digest) bool
	// Use, if set, receives each other blob. Its content fails with ErrDamaged, in place of its last
	// bytes, unless it matches the digest. ReadBlobs reads what Use leaves.
	Use func(blob File, content io.Reader) error
}

// ReadBlobs reads the blobs from the archive that Read has read, and checks that it ends properly.
func (b *Bundle) ReadBlobs(a Archive, h BlobHandler) error {
	for _, blob := range b.Blobs {
		if err := b.readBlob(a, blob, h); err != nil {
			return err
		}
	}
	return a.CheckEnd()
}

func (b *Bundle) readBlob(a Archive, blob File, h BlobHandler) error {
	isSkipped := h.Skips != nil && h.Skips(blob.Digest)
	content, err := b.openBlob(a, blob)
	switch {
	case errors.Is(err, fs.ErrNotExist) && isSkipped:
		return nil
	case errors.Is(err, fs.ErrNotExist):
		return damagedError("%s is missing", blobPath(blob.Digest))
	case err != nil:
		return err
	}
	defer content.Close()
	if isSkipped {
		return nil
	}
	if h.Use != nil {
		if err := h.Use(blob, content); err != nil {
			return err
		}
	}
	_, err = io.Copy(io.Discard, content)
	return err
}

// openBlob is like OpenBlob, but also finds a blob that is one of the manifests, and so has no file
// of its own.
func (b *Bundle) openBlob(a Archive, blob File) (io.ReadCloser, error) {
	if m, ok := b.manifests[blob.Digest]; ok {
		return NewVerifyingReader(io.NopCloser(bytes.NewReader(m.Body)), blob), nil
	}
	return OpenBlob(a, blob)
}

// OpenBlob opens a blob of an OCI layout, whose digest must be valid. It returns fs.ErrNotExist if the
// layout lacks it. The content is verified as with OpenVerified.
func OpenBlob(a Archive, blob File) (io.ReadCloser, error) {
	name, _, err := FindBlob(a, blob.Digest)
	if err != nil {
		return nil, err
	}
	if name == blobPath(blob.Digest) {
		return OpenVerified(a, name, blob)
	}
	return NewVerifyingReader(&partsReader{archive: a, digest: blob.Digest}, blob), nil
}

// FindBlob returns the file of an OCI layout with which the blob d begins, or fs.ErrNotExist.
func FindBlob(a Archive, d digest.Digest) (name string, position int64, err error) {
	name = blobPath(d)
	entry, err := a.Stat(name)
	if errors.Is(err, fs.ErrNotExist) {
		name = partPath(d, 0)
		entry, err = a.Stat(name)
	}
	return name, entry.Position, err
}

// OpenVerified opens a file that must match want, whose digest must be valid. The content fails with
// ErrDamaged, in place of its last bytes, if it does not match.
func OpenVerified(a Archive, name string, want File) (io.ReadCloser, error) {
	content, err := a.Open(name)
	if err != nil {
		return nil, err
	}
	return newVerifyingReader(content, name, want), nil
}

// readVerified reads the named file into memory, and verifies it against want. The caller must have checked
// that want.Size is small enough.
func readVerified(a Archive, name string, want File) ([]byte, error) {
	content, err := OpenVerified(a, name, want)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, damagedError("%s is missing", name)
	} else if err != nil {
		return nil, err
	}
	defer content.Close()
	return io.ReadAll(content)
}

// ReadFile returns a file of at most maxSize bytes, or fs.ErrNotExist.
func ReadFile(a Archive, name string, maxSize int64) ([]byte, error) {
	entry, err := a.Stat(name)
	if err != nil {
		return nil, err
	}
	if entry.Size > maxSize {
		return nil, damagedError("%.200q is larger than %d bytes", name, maxSize)
	}
	content, err := a.Open(name)
	if err != nil {
		return nil, err
	}
	defer content.Close()
	return io.ReadAll(io.LimitReader(content, entry.Size)) // a file in a folder may grow meanwhile
}

// verifyingReader checks the size and digest of a file. It withholds the last bytes of a damaged
// one, so that a consumer that knows the size and never reads to the end cannot accept it.
type verifyingReader struct {
	io.ReadCloser
	name      string
	remaining int64
	verifier  digest.Verifier
	err       error // returned by all further reads
}

// NewVerifyingReader returns the content of a blob, verified as with OpenVerified.
func NewVerifyingReader(content io.ReadCloser, blob File) io.ReadCloser {
	return newVerifyingReader(content, blobPath(blob.Digest), blob)
}

func newVerifyingReader(content io.ReadCloser, name string, want File) *verifyingReader {
	return &verifyingReader{ReadCloser: content, name: name, remaining: max(want.Size, 0), verifier: want.Digest.Verifier()}
}

// Read implements io.Reader.
func (r *verifyingReader) Read(p []byte) (n int, err error) {
	if r.err != nil {
		return 0, r.err
	}
	if r.remaining > 0 {
		n, err = r.ReadCloser.Read(p[:min(int64(len(p)), r.remaining)])
		r.verifier.Write(p[:n])
		r.remaining -= int64(n)
	}
	switch {
	case err != nil && err != io.EOF:
		r.err = err
	case r.remaining == 0:
		r.err = r.checkEnd()
	case err == io.EOF:
		r.err = damagedError("%.200q lacks its last %d bytes", r.name, r.remaining)
	}
	if r.err != nil && r.err != io.EOF {
		return 0, r.err
	}
	return n, r.err
}

// checkEnd returns io.EOF if the content has ended and matches its digest.
func (r *verifyingReader) checkEnd() error {
	extra, err := io.ReadFull(r.ReadCloser, make([]byte, 1))
	if extra > 0 || !r.verifier.Verified() {
		return damagedError("%.200q does not match its digest", r.name)
	}
	return err
}
