package main

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node"
	"github.com/flotilla-registry/flotilla/node/durable"
)

func backupCommand() *cobra.Command {
	var r remote
	var blobs, asJSON bool
	c := &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up the metadata, and optionally the blobs, to a tar archive",
		Long: `Back up the metadata to a tar archive: repositories, tags, manifests, accounts, the
access policy, pins, upstreams and syncs. The backup is a consistent snapshot, and the
mesh stays in use. With --with-blobs the archive also contains the blobs. The file is
created only when the backup is complete.`,
		Args: oneArgument("file"),
		RunE: func(c *cobra.Command, args []string) error {
			body, err := r.client().Backup(c.Context(), blobs)
			if err != nil {
				return err
			}
			defer body.Close()
			archive := newProgressReader(body, "received", 0)
			defer archive.bar.End()
			if blobs && archive.bar.Due() {
				if s, err := r.client().Status(c.Context()); err == nil {
					archive.totalBlobs = s.Copies.Blobs
				}
			}
			summary, err := saveBackup(args[0], archive)
			archive.bar.End()
			if err != nil {
				return err
			}
			return printResult(c, asJSON, summary, func(out io.Writer, summary archiveSummary) error {
				_, err := fmt.Fprintf(out, "%s holds %s\n", args[0], summary)
				return err
			})
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&blobs, "with-blobs", false, "include blob data")
	return c
}

// saveBackup writes an archive to the new file name. The file gets that name only once the archive
// is complete, which means that its last entry is the metadata.
func saveBackup(name string, archive *progressReader) (summary archiveSummary, err error) {
	if _, err := os.Lstat(name); err == nil {
		return summary, fmt.Errorf("%s already exists", name)
	}
	f, err := os.OpenFile(name+".partial", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return summary, err
	}
	defer func() {
		if err != nil {
			_ = os.Remove(f.Name())
		}
	}()
	summary, err = summarizeArchive(io.TeeReader(archive, f), func(summary archiveSummary) { archive.blobs = int64(summary.Blobs) })
	if err == nil {
		_, err = io.Copy(f, archive) // padding after the last tar entry
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return summary, fmt.Errorf("the backup is incomplete: %w", err)
	}
	if err := os.Rename(f.Name(), name); err != nil {
		return summary, err
	}
	return summary, durable.SyncFolder(filepath.Dir(name))
}

// archiveSummary counts the contents of a backup archive.
type archiveSummary struct {
	Blobs    int   `json:"blobs"`
	Bytes    int64 `json:"bytes"` // total size of the blobs
	Metadata int64 `json:"metadataBytes"`
}

func (h archiveSummary) String() string {
	if h.Blobs == 0 {
		return fmt.Sprintf("%s of metadata, no blobs", formatSize(h.Metadata))
	}
	return fmt.Sprintf("%s of metadata and %s (%s)", formatSize(h.Metadata), pluralize(h.Blobs, "blob"), formatSize(h.Bytes))
}

// summarizeArchive reads an archive to its end and checks that it is complete. It calls onEntry with
// the totals after each entry.
func summarizeArchive(r io.Reader, onEntry func(archiveSummary)) (h archiveSummary, err error) {
	for archive := tar.NewReader(r); ; {
		entry, err := archive.Next()
		switch {
		case err == io.EOF && h.Metadata == 0:
			return h, errors.New("not a complete backup: its last entry, the metadata, is missing")
		case err == io.EOF:
			return h, nil
		case err != nil:
			return h, err
		case h.Metadata > 0:
			return h, errors.New("not a backup: entries follow the metadata")
		case entry.Name == node.ArchiveCatalogue:
			h.Metadata = entry.Size
		case strings.HasPrefix(entry.Name, node.ArchiveBlobs):
			h.Blobs++
			h.Bytes += entry.Size
		}
		if _, err := io.Copy(io.Discard, archive); err != nil {
			return h, err
		}
		onEntry(h)
	}
}

func restoreCommand() *cobra.Command {
	var r remote
	var yes, asJSON bool
	c := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore a backup into a new mesh",
		Long: `Restore a backup into a mesh that has no repositories. The mesh keeps its own identity
and members. If the archive does not contain the blobs, push them again: until then,
pulls of them fail.

Upstream passwords are encrypted with the secret of the mesh that made the backup. If
this mesh has another secret, enter them again with flotilla upstream add.`,
		Args: oneArgument("file"),
		RunE: func(c *cobra.Command, args []string) error {
			f, err := os.Open(args[0])
			if err != nil {
				return err
			}
			defer f.Close()
			summary, err := checkArchive(f)
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			if !yes {
				err := printResult(c, asJSON, summary, func(out io.Writer, summary archiveSummary) error {
					_, err := fmt.Fprintf(out, "%s holds %s. All of it would be restored into the mesh at %s, which must have no repositories.\n", args[0], summary, r.displayServer())
					return err
				})
				return cmp.Or(err, errNotConfirmed)
			}
			got, err := r.uploadBackup(c.Context(), f)
			if err != nil {
				return err
			}
			err = printResult(c, asJSON, got, printRestored)
			r.warnUnreadablePasswords(c)
			return err
		},
	}
	r.addFlags(c)
	addJSONFlag(c, &asJSON)
	c.Flags().BoolVar(&yes, "yes", false, "restore; without this flag, the command only shows what it would do")
	return c
}

// fileSize returns the size of f, or 0 if it is unknown, as for a pipe.
func fileSize(f *os.File) int64 {
	info, err := f.Stat()
	if err != nil {
		return 0
	}
	return info.Size()
}

// checkArchive verifies that f is a complete backup, and rewinds it.
func checkArchive(f *os.File) (archiveSummary, error) {
	archive := newProgressReader(f, "checked", fileSize(f))
	defer archive.bar.End()
	summary, err := summarizeArchive(archive, func(archiveSummary) {})
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	return summary, err
}

func (r *remote) uploadBackup(ctx context.Context, f *os.File) (admin.Restored, error) {
	archive := newProgressReader(f, "sent", fileSize(f))
	defer archive.bar.End()
	return r.client().Restore(ctx, archive)
}

// warnUnreadablePasswords names the upstreams whose passwords were encrypted with another mesh's
// secret. The restore may have replaced the account that this command uses; then the upstreams
// cannot be listed, and the warning is a general one.
func (r *remote) warnUnreadablePasswords(c *cobra.Command) {
	list, err := r.client().Upstreams(c.Context())
	if err != nil {
		fmt.Fprintln(c.ErrOrStderr(), "warning: if the backup is from a mesh with another secret, upstream passwords must be entered again; check flotilla upstream list")
		return
	}
	printNotes(c, "warning: ", describeUnreadablePasswords(list))
}

func printRestored(out io.Writer, got admin.Restored) error {
	fmt.Fprintf(out, "restored the metadata and %s (%s)\n", pluralize(got.Blobs, "blob"), formatSize(got.Bytes))
	if got.Opened {
		fmt.Fprintln(out, "The backup holds no accounts, so the mesh has none now: anyone may do everything until you add one with flotilla user add.")
	}
	return nil
}
