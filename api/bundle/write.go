package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io"
	"time"
)

// Writer stores the files of a bundle. NewTarWriter, NewGzipWriter and CreateFolder return one.
type Writer interface {
	// Finish completes the bundle. Without it, readers refuse what was written.
	Finish() error

	writeFile(name string, size int64, content io.Reader) error
	writeBlob(blob File, content io.Reader) error
}

// WriteHead writes everything but the blobs. The caller then calls WriteBlob in the order of Blobs,
// and Writer.Finish.
func (b *Bundle) WriteHead(w Writer) error {
	type file struct {
		name string
		body []byte
	}
	files := []file{{HeaderFile, b.headerBytes}, {signatureFile, b.signature}, {LayoutFile, []byte(layoutContent)}, {IndexFile, b.indexBytes}}
	for _, f := range b.Manifests {
		files = append(files, file{blobPath(f.Digest), b.manifests[f.Digest].Body})
	}
	for _, f := range files {
		if err := w.writeFile(f.name, int64(len(f.body)), bytes.NewReader(f.body)); err != nil {
			return err
		}
	}
	return nil
}

// WriteBlob writes one of the bundle's blobs. It does not verify content; every reader does.
func (b *Bundle) WriteBlob(w Writer, blob File, content io.Reader) error {
	if _, isManifest := b.manifests[blob.Digest]; isManifest {
		return nil
	}
	return w.writeBlob(blob, content)
}

// NewTarWriter returns a Writer for an uncompressed tar archive, whose files have the given time.
func NewTarWriter(w io.Writer, modified time.Time) Writer {
	return &tarWriter{tar.NewWriter(w), modified}
}

// NewGzipWriter is like NewTarWriter, but compresses the archive. In an incremental bundle, that saves
// more on the manifests than the list and the tar headers take. The level is low, since most layers are
// compressed already.
func NewGzipWriter(w io.Writer, modified time.Time) Writer {
	compressor, _ := gzip.NewWriterLevel(w, gzip.BestSpeed) // fails only for an invalid level
	return gzipWriter{&tarWriter{tar.NewWriter(compressor), modified}, compressor}
}

type gzipWriter struct {
	*tarWriter
	compressor *gzip.Writer
}

// writeBlob writes a blob as a tar entry, and flushes the compressor before and after the content. Otherwise
// the tar header and padding, about 1 KiB, would share a deflate block with incompressible data and stay
// uncompressed.
func (w gzipWriter) writeBlob(blob File, content io.Reader) error {
	if err := w.writeHeader(blobPath(blob.Digest), blob.Size); err != nil {
		return err
	}
	if err := w.compressor.Flush(); err != nil {
		return err
	}
	if err := copyExactly(w.tar, content, blob.Size); err != nil {
		return err
	}
	return w.compressor.Flush()
}

// Finish implements Writer.
func (w gzipWriter) Finish() error {
	if err := w.tarWriter.Finish(); err != nil {
		return err
	}
	return w.compressor.Close()
}

type tarWriter struct {
	tar      *tar.Writer
	modified time.Time
}

func (w *tarWriter) writeHeader(name string, size int64) error {
	return w.tar.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o644, ModTime: w.modified})
}

func (w *tarWriter) writeFile(name string, size int64, content io.Reader) error {
	if err := w.writeHeader(name, size); err != nil {
		return err
	}
	return copyExactly(w.tar, content, size)
}

func (w *tarWriter) writeBlob(blob File, content io.Reader) error {
	return w.writeFile(blobPath(blob.Digest), blob.Size, content)
}

// Finish implements Writer.
func (w *tarWriter) Finish() error { return w.tar.Close() }

func copyExactly(w io.Writer, r io.Reader, size int64) error {
	_, err := io.CopyN(w, r, size)
	if err == io.EOF {
		return io.ErrUnexpectedEOF
	}
	return err
}
