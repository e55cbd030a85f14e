package archivecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// archiveInput is a folder, a file or standard input that a bundle command reads.
type archiveInput struct {
	bundle.Archive
	name     string // for messages
	isStream bool   // it can be read only once, and in order
	close    func()
}

// openArchiveInput opens the archive at path, which is a directory, a file, or "-" for standard input. If
// needsAnyOrder is set, a pipe is first copied to a temporary file to allow random access. Reads fail once
// the command is interrupted.
func openArchiveInput(c *cobra.Command, path string, needsAnyOrder bool) (*archiveInput, error) {
	in := &archiveInput{name: path, close: func() {}}
	var err error
	if path != standardStream {
		err = in.openPath(c.Context(), path, needsAnyOrder)
	} else if in.name = "standard input"; term.IsTerminal(int(os.Stdin.Fd())) {
		return nil, cli.NewUsageError(errors.New("standard input is a terminal: pipe the archive into the command"))
	} else {
		err = in.openPipe(c.Context(), c.InOrStdin(), needsAnyOrder)
	}
	if err != nil {
		in.close()
		return nil, in.annotateError(err)
	}
	return in, nil
}

func (in *archiveInput) openPath(ctx context.Context, path string, needsAnyOrder bool) error {
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	if info.IsDir() {
		root, err := os.OpenRoot(path)
		if err == nil {
			in.Archive = bundle.OpenFolder(root)
			in.closeOnInterrupt(ctx, root)
		}
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	in.closeOnInterrupt(ctx, f)
	if !info.Mode().IsRegular() {
		return in.openPipe(ctx, f, needsAnyOrder)
	}
	in.Archive, err = bundle.OpenTar(f)
	return err
}

func (in *archiveInput) openPipe(ctx context.Context, r io.Reader, needsAnyOrder bool) (err error) {
	if !needsAnyOrder {
		in.isStream = true
		in.Archive, err = bundle.OpenStream(r)
		return err
	}
	f, discard, err := copyToTemporaryFile(in.name, r)
	if err != nil {
		return err
	}
	in.closeOnInterrupt(ctx, closerFunc(discard))
	in.Archive, err = bundle.OpenTar(f)
	return err
}

// closerFunc is a function as an io.Closer.
type closerFunc func()

// Close implements io.Closer.
func (f closerFunc) Close() error {
	f()
	return nil
}

// closeOnInterrupt arranges for file to be closed when ctx ends or when in.close is called, whichever comes
// first.
func (in *archiveInput) closeOnInterrupt(ctx context.Context, file io.Closer) {
	stop := context.AfterFunc(ctx, func() { _ = file.Close() })
	closeEarlier := in.close
	in.close = func() {
		if stop() {
			_ = file.Close()
		}
		closeEarlier()
	}
}

// explainUnsigned replaces bundle.ErrUnsigned for a folder of skopeo, which --unsigned cannot read either.
func (in *archiveInput) explainUnsigned(err error) error {
	if !errors.Is(err, bundle.ErrUnsigned) {
		return err
	}
	return cmp.Or(bundle.RefuseSkopeoFolder(in.Archive), err)
}

// annotateError adds the input's name to an error about the archive's content, and advice if the archive is
// unsigned. It reports a read from the closed input as an interrupt.
func (in *archiveInput) annotateError(err error) error {
	const hint = "for a docker save file or a plain OCI layout, add --unsigned"
	err = in.explainUnsigned(err)
	switch {
	case errors.Is(err, bundle.ErrUnsigned) && in.isStream:
		return fmt.Errorf("%s: %w, since it does not begin with %s; give a repacked bundle as a file; %s", in.name, err, bundle.HeaderFile, hint)
	case errors.Is(err, bundle.ErrUnsigned):
		return fmt.Errorf("%s: %w, since it has no %s; %s", in.name, err, bundle.HeaderFile, hint)
	case errors.Is(err, bundle.ErrTruncated), errors.Is(err, bundle.ErrDamaged), errors.Is(err, bundle.ErrNewerFormat), errors.Is(err, errors.ErrUnsupported):
		return fmt.Errorf("%s: %w", in.name, err)
	case errors.Is(err, os.ErrClosed):
		return errors.New("interrupted")
	}
	return err
}

// blobProgress shows one progress bar for many blobs. It implements imagearchive.Progress.
type blobProgress struct{ *progressReader }

// newBlobProgress returns a bar for the given blobs. The caller calls bar.End when it is done.
func newBlobProgress(verb string, totalBytes int64) blobProgress {
	return blobProgress{newProgressReader(nil, verb, totalBytes)}
}

// Track returns content as a reader that advances the bar. The reader of the previous call must be done.
func (p blobProgress) Track(content io.Reader) io.Reader {
	p.Reader = content
	return p.progressReader
}

// Skip takes a blob out of the total, so that the rate and the time left count only real transfers.
func (p blobProgress) Skip(size int64) { p.totalBytes -= size }
