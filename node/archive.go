package node

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A backup is a tar archive (POSIX.1-2001): the blobs, if the backup includes them,
// each under its algorithm and hash as in an image layout, then the metadata. Bytes
// come first so that a restore can place them before it names them, and an archive
// that was cut short can be recognised: it has no metadata.
const (
	ArchiveBlobs     = "blobs/"
	ArchiveCatalogue = "catalogue"
)

// Backup implements api.Archive. It holds the metadata and the list of blobs as they
// are when it begins. A blob that cannot be read fails the backup, unless its last
// name was deleted meanwhile.
func (n *Node) Backup(ctx context.Context, w io.Writer, blobs bool) error {
	names, err := n.catalog.Backup(ctx)
	if err != nil {
		return err
	}
	defer names.Close()
	archive := tar.NewWriter(w)
	if blobs {
		if err := n.archiveBlobs(ctx, archive, names); err != nil {
			return fmt.Errorf("back up blobs: %w", err)
		}
	}
	if err := archive.WriteHeader(entry(ArchiveCatalogue, names.Size)); err != nil {
		return fmt.Errorf("back up metadata: %w", err)
	}
	if _, err := io.Copy(archive, names); err != nil {
		return fmt.Errorf("back up metadata: %w", err)
	}
	if err := archive.Close(); err != nil {
		return err
	}
	n.noteBackup(time.Now())
	return nil
}

func (n *Node) archiveBlobs(ctx context.Context, archive *tar.Writer, names *metadata.Backup) error {
	for after := digest.Digest(""); ; {
		list, err := names.Wanted(after, 1000)
		if err != nil || len(list) == 0 {
			return err
		}
		for _, want := range list {
			if want.Lost { // no member has it, and the metadata says so too
				continue
			}
			err := n.archiveBlob(ctx, archive, want.Digest)
			if errors.Is(err, oci.ErrBlobUnknown) {
				err = n.unlessUnnamed(ctx, want.Digest, err)
			}
			if err != nil {
				return err
			}
		}
		after = list[len(list)-1].Digest
	}
}

// unlessUnnamed returns nil where no name refers to d any more, else missing.
func (n *Node) unlessUnnamed(ctx context.Context, d digest.Digest, missing error) error {
	if err := n.catalog.Sync(ctx); err != nil {
		return errors.Join(missing, err)
	}
	named, err := n.catalog.Referenced([]digest.Digest{d})
	if err != nil || named[0] {
		return errors.Join(missing, err)
	}
	n.log.Info("a blob was deleted while the backup ran: no name refers to it any more", "digest", d)
	return nil
}

func (n *Node) archiveBlob(ctx context.Context, archive *tar.Writer, d digest.Digest) error {
	f, size, err := n.blobs.Open(ctx, d)
	if err != nil {
		return fmt.Errorf("%s: %w", d, err)
	}
	defer f.Close()
	if err := archive.WriteHeader(entry(ArchiveBlobs+string(d.Algorithm())+"/"+d.Encoded(), size)); err != nil {
		return err
	}
	sum := d.Verifier() // a restore would refuse the whole backup for one damaged blob
	if _, err := io.Copy(io.MultiWriter(archive, sum), f); err != nil {
		return fmt.Errorf("%s: %w", d, err)
	}
	if !sum.Verified() {
		return oci.ErrUnavailable.Because("this node's copy of %s was damaged: repeat the backup, which then takes another copy", d).Wrap(n.disk.Check(ctx, d))
	}
	return nil
}

func entry(name string, size int64) *tar.Header {
	return &tar.Header{Format: tar.FormatPAX, Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600, ModTime: time.Now()}
}

// Restore implements api.Archive. Blobs are placed on their owners as a push
// would place them, and named all at once at the end. If the archive ends early,
// garbage collection deletes the blobs that were placed.
func (n *Node) Restore(ctx context.Context, r io.Reader) (any, error) {
	if err := n.disk.Full(); err != nil { // also for a backup without blobs
		return nil, err
	}
	repos, err := n.catalog.Repositories(ctx, metadata.Page{N: 1}, nil)
	if err != nil {
		return nil, err
	}
	if len(repos.Items) > 0 {
		return nil, oci.ErrDenied.Because("the mesh holds repositories: a backup is restored into a new mesh only")
	}
	var held Restored
	placed := placed{node: n, since: n.catalog.LogTime()}
	for archive := tar.NewReader(r); ; {
		header, err := archive.Next()
		switch {
		case err == io.EOF:
			return nil, oci.ErrUnsupported.Because("the archive has no metadata: it is not a backup, or it is incomplete")
		case err != nil:
			return nil, errNoArchive.Wrap(err)
		case header.Name == ArchiveCatalogue:
			if err := placed.renew(ctx); err != nil {
				return nil, err
			}
			names := &entryReader{Reader: &lastEntry{archive, header.Size}}
			open := n.auth.Open()
			if err := n.catalog.Restore(ctx, names, placed.since); err != nil {
				if names.broken.Load() { // err is only a consequence
					err = errNoArchive.Wrap(err)
				}
				return nil, err
			}
			if held.Opened = !open && n.auth.Open(); held.Opened {
				n.log.Warn("the restored backup held no accounts: every client that reaches the public port can pull, push and delete")
			}
			return held, nil
		case strings.HasPrefix(header.Name, ArchiveBlobs):
			d, err := oci.ParseDigest(path.Base(path.Dir(header.Name)) + ":" + path.Base(header.Name))
			if err != nil {
				return nil, err
			}
			if err := n.blobs.Put(ctx, d, header.Size, archive); err != nil {
				return nil, fmt.Errorf("restore %s: %w", d, err)
			}
			placed.blobs = append(placed.blobs, d)
			if err := placed.renew(ctx); err != nil {
				return nil, err
			}
			held.Blobs++
			held.Bytes += header.Size
		}
	}
}

var errNoArchive = oci.ErrUnsupported.Because("this is not a tar archive, or it ends early")

// entryReader remembers that reading failed. It may be read by another goroutine,
// which sends the bytes on.
type entryReader struct {
	io.Reader
	broken atomic.Bool
}

// Read implements io.Reader.
func (a *entryReader) Read(p []byte) (int, error) {
	n, err := a.Reader.Read(p)
	if err != nil && err != io.EOF {
		a.broken.Store(true)
	}
	return n, err
}

// placed is the blobs of a restore that have no name yet. It keeps them from garbage
// collection, however long the rest takes.
type placed struct {
	node  *Node
	blobs []digest.Digest
	since time.Time // in log time, by which they are collected; all were marked used later
}

// renew marks all blobs as used again where that is due.
func (p *placed) renew(ctx context.Context) error {
	now := p.node.catalog.LogTime()
	if now.Sub(p.since) < cmp.Or(p.node.cfg.Unused, 24*time.Hour)/4 {
		return nil
	}
	for _, d := range p.blobs {
		if err := p.node.blobs.Renew(ctx, d); err != nil {
			return fmt.Errorf("renew %s: %w", d, err)
		}
	}
	p.since = now
	return nil
}

// lastEntry reads the entry of an archive that must be its last. It returns the end
// of the entry only once that is certain, so that a reader which checks the whole
// entry before it uses it never uses another.
type lastEntry struct {
	archive *tar.Reader
	left    int64
}

// Read implements io.Reader.
func (l *lastEntry) Read(p []byte) (int, error) {
	n, err := l.archive.Read(p)
	if l.left -= int64(n); n > 0 && l.left == 0 {
		if _, end := l.archive.Next(); end != io.EOF {
			return 0, oci.ErrUnsupported.Because("the metadata is not the last entry of the archive, or the archive ends early").Wrap(end)
		}
	}
	return n, err
}
