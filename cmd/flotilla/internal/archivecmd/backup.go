package archivecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/internal/durable"
)

// standardStream, in place of a file name, means standard input or standard output.
const standardStream = "-"

// backupOptions holds the flags of the backup command.
type backupOptions struct {
	cli.Remote
	storeOptions
	withBlobs, isIncremental, verify, asJSON bool
	keep                                     int // snapshots to keep; 0 keeps all
}

// BackupCommand returns the command backup.
func BackupCommand() *cobra.Command {
	var o backupOptions
	c := &cobra.Command{
		Use:   "backup FILE | - | --incremental DIRECTORY",
		Short: "Back up the images and settings to a tar archive or a directory",
		Long: `Back up the images, accounts and settings to a tar archive, except for cached layers that
an upstream can supply again. The backup is a consistent snapshot, and the mesh stays in
use. The file is created only when the backup is complete. With - the archive goes to
standard output, and messages to standard error.

With --incremental each run adds a snapshot of the metadata to a directory, and transfers
only the blobs that the directory lacks. --keep never deletes the last snapshot that can
restore every image, and a snapshot without blobs never replaces one with blobs.
--verify fails, and names the snapshots and images, if it cannot repair the directory.

Without a leader, the backup is made from the node's own metadata, with a warning that it
may be behind. If blobs cannot be read, the command names them and fails, but keeps the
rest; a file is then called FILE.incomplete.` + bucketHelp,
		Args: cli.OneArgument("file"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := checkLocation(args[0]); err != nil {
				return err
			}
			switch target := args[0]; {
			case c.Flags().Changed("keep") && o.keep < 1:
				return cli.NewUsageError(fmt.Errorf("--keep %d: must be 1 or more", o.keep))
			case o.encryption != (archive.Encryption{}) && !archive.IsBucketURL(target):
				return cli.NewUsageError(errors.New("--s3-encryption and --s3-encryption-key-id need s3://BUCKET/FOLDER, because the bucket's server encrypts the objects"))
			case o.isIncremental && target == standardStream:
				return cli.NewUsageError(errors.New("--incremental needs a directory, and cannot write to standard output"))
			case o.isIncremental:
				return o.backUpToDirectory(c, target)
			case archive.IsBucketURL(target):
				return cli.NewUsageError(errors.New("a backup into a bucket needs --incremental"))
			case o.keep > 0 || o.verify:
				return cli.NewUsageError(errors.New("--keep and --verify need --incremental"))
			case target == standardStream:
				return o.backUpToStdout(c)
			default:
				return o.backUpToFile(c, target)
			}
		},
	}
	o.AddFlags(c)
	o.addStoreFlags(c)
	o.addEncryptionFlags(c)
	cli.AddJSONFlag(c, &o.asJSON)
	c.Flags().BoolVar(&o.withBlobs, "with-blobs", true, "include the blobs; with =false, the backup has only the metadata")
	c.Flags().BoolVar(&o.isIncremental, "incremental", false, "add a snapshot and the new blobs to a directory")
	c.Flags().IntVar(&o.keep, "keep", 0, "with --incremental: keep this many snapshots, and delete older ones and their blobs (default: keep all)")
	c.Flags().BoolVar(&o.verify, "verify", false, "with --incremental: first read all blobs of the directory, and replace damaged ones")
	return c
}

// archiveDownload is a node's archive, with a progress bar.
type archiveDownload struct {
	*progressReader
	body io.Closer
}

// Close implements io.Closer.
func (d archiveDownload) Close() error {
	d.bar.End()
	return d.body.Close()
}

// requestArchive requests a backup that omits the blobs listed in known. It counts only after confirmStored.
func (o *backupOptions) requestArchive(ctx context.Context, known io.Reader) (archiveDownload, error) {
	body, err := o.Client().BackupUnconfirmed(ctx, o.withBlobs, known)
	if err != nil {
		return archiveDownload{}, err
	}
	return archiveDownload{newProgressReader(body, "received", 0), body}, nil
}

// confirmStored lets a stored backup count as the mesh's last one, if it is current and complete.
func (o *backupOptions) confirmStored(c *cobra.Command, summary archive.Summary) {
	if summary.Stale || !summary.IsComplete() {
		return
	}
	if err := o.Client().ConfirmBackup(c.Context(), o.withBlobs); err != nil {
		cli.Warnf(c, "the backup is stored, but the node has not recorded that, so the alert for old backups may fire: %v", err)
	}
}

// downloadAndCheckArchive downloads a backup to w, and verifies the archive while writing it.
func (o *backupOptions) downloadAndCheckArchive(ctx context.Context, w io.Writer) (archive.Summary, error) {
	stream, err := o.requestArchive(ctx, nil)
	if err != nil {
		return archive.Summary{}, err
	}
	defer stream.Close()
	if o.withBlobs && stream.bar.Due() {
		if s, err := o.Client().Status(ctx); err == nil {
			stream.totalBlobs = s.Copies.Blobs
		}
	}
	summary, err := archive.Check(io.TeeReader(stream, w), func() { stream.blobs++ })
	if err == nil {
		_, err = io.Copy(w, stream) // padding after the last tar entry
	}
	if err != nil {
		return summary, fmt.Errorf("the backup is incomplete: %w", err)
	}
	return summary, nil
}

func (o *backupOptions) backUpToStdout(c *cobra.Command) error {
	if term.IsTerminal(int(os.Stdout.Fd())) {
		return cli.NewUsageError(errors.New("standard output is a terminal: redirect it to a file or a pipe"))
	}
	summary, err := o.downloadAndCheckArchive(c.Context(), c.OutOrStdout())
	if err != nil {
		return err
	}
	if info, err := os.Stdout.Stat(); err == nil && info.Mode().IsRegular() {
		if err := os.Stdout.Sync(); err != nil { // a network file system may report a full disk only now
			return fmt.Errorf("the backup is incomplete: %w", err)
		}
	}
	o.confirmStored(c, summary)
	c.SetOut(c.ErrOrStderr())
	return o.printBackup(c, "the backup", summary)
}

func (o *backupOptions) backUpToFile(c *cobra.Command, name string) error {
	if info, err := os.Lstat(name); err == nil && info.IsDir() {
		return fmt.Errorf("%s already exists; to back up into a directory, add --incremental", name)
	} else if err == nil {
		return fmt.Errorf("%s already exists", name)
	}
	f, err := os.OpenFile(name+".partial", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	summary, err := o.downloadAndCheckArchive(c.Context(), f)
	if !summary.IsComplete() {
		name = unusedFileName(name + ".incomplete")
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err == nil {
		err = os.Rename(f.Name(), name)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		return err
	}
	if err := durable.SyncFolder(filepath.Dir(name)); err != nil {
		return err
	}
	o.confirmStored(c, summary)
	return o.printBackup(c, name, summary)
}

// unusedFileName returns name, with a number appended if such a file exists. An earlier incomplete
// backup may have blobs that a later one lacks, so it is never replaced.
func unusedFileName(name string) string {
	for n, candidate := 2, name; ; n++ {
		if _, err := os.Lstat(candidate); err != nil {
			return candidate
		}
		candidate = fmt.Sprintf("%s.%d", name, n)
	}
}

func (o *backupOptions) printBackup(c *cobra.Command, name string, summary archive.Summary) error {
	err := cli.PrintResult(c, o.asJSON, summary, func(out io.Writer, summary archive.Summary) error {
		_, err := fmt.Fprintf(out, "%s holds %s\n", name, describeContents(summary))
		return err
	})
	return errors.Join(err, o.warnAndCheckComplete(c, summary))
}

// incrementalResult is the output of backup --incremental.
type incrementalResult struct {
	archive.Added
	Pruned   archive.Pruned            `json:"pruned,omitzero"`
	Damaged  []archive.DamagedSnapshot `json:"damaged,omitempty"` // what --verify could not repair
	Archived archive.Archived          `json:"archived,omitzero"`
}

func (o *backupOptions) backUpToDirectory(c *cobra.Command, location string) error {
	store, err := o.openStore(c, location)
	if err != nil {
		return err
	}
	status, err := o.Client().Status(c.Context())
	if err != nil {
		return err
	}
	if status.Cluster.ID == "" {
		return fmt.Errorf("%s has no metadata yet: back up another node", status.Node.Name)
	}
	dir, err := archive.LockDirectory(c.Context(), store, status.Cluster.ID)
	if err != nil {
		return err
	}
	defer func() {
		if err := dir.Unlock(c.Context()); err != nil {
			cli.Warnf(c, "the lock was not released, so the next backup may have to wait for it: %v", err)
		}
	}()
	if dir.HadLostMarker {
		cli.Warnf(c, "%s had lost its file flotilla-backup.json, which was written again; older snapshots may have lost blobs too: "+
			"stop the lifecycle rule or job that deletes files there, and check them with --verify", store)
	}
	var removed []digest.Digest
	if o.verify {
		if removed, err = o.removeDamagedBlobs(c.Context(), dir); err != nil {
			warnOfArchived(c, store.String(), dir.Archived())
			return err
		}
	}
	var result incrementalResult
	if result.Added, err = o.addSnapshot(c.Context(), dir); err != nil {
		return err
	}
	o.confirmStored(c, result.Summary)
	if !o.withBlobs {
		if s, err := archive.OpenSnapshot(c.Context(), store, result.Snapshot); err == nil && !s.Summary.IsComplete() {
			cli.Warnf(c, "snapshot %s cannot restore every image: the directory lacks %s until a backup with blobs", s.Name, cli.Pluralize(s.Summary.MissingTotal, "blob"))
		}
	}
	var pruneErr, verifyErr error
	if o.keep > 0 {
		result.Pruned, pruneErr = dir.Prune(c.Context(), o.keep)
	}
	if o.verify {
		result.Damaged, verifyErr = dir.FindDamagedSnapshots(c.Context(), removed)
	}
	result.Archived = dir.Archived()
	err = cli.PrintResult(c, o.asJSON, result, printIncrementalResult)
	warnOfArchived(c, store.String(), result.Archived)
	return errors.Join(err, o.warnAndCheckComplete(c, result.Summary), pruneErr, verifyErr, reportDamage(c.ErrOrStderr(), result.Damaged))
}

func (o *backupOptions) removeDamagedBlobs(ctx context.Context, dir *archive.Directory) ([]digest.Digest, error) {
	bar := progress.On(os.Stderr)
	damaged, err := dir.RemoveDamaged(ctx, func(blobs, bytes int64) {
		if bar.Due() {
			bar.Show(0, 0, fmt.Sprintf("verified %s, %s", cli.Pluralize(blobs, "blob"), cli.FormatSize(bytes)))
		}
	})
	bar.End()
	for _, d := range damaged {
		o.Warn(fmt.Sprintf("the directory's copy of %s was damaged, and was deleted; it is fetched again if the mesh still has it", d))
	}
	return damaged, err
}

func (o *backupOptions) addSnapshot(ctx context.Context, dir *archive.Directory) (archive.Added, error) {
	fetch := func(ctx context.Context, known io.Reader) (io.ReadCloser, error) { return o.requestArchive(ctx, known) }
	if o.withBlobs {
		return dir.Add(ctx, fetch, time.Now())
	}
	return dir.AddMetadata(ctx, fetch, time.Now())
}

func printIncrementalResult(out io.Writer, r incrementalResult) error {
	_, err := fmt.Fprintf(out, "snapshot %s holds %s; received %s (%s)\n", r.Snapshot, describeContents(r.Summary), cli.Pluralize(r.NewBlobs, "blob"), cli.FormatSize(r.NewBytes))
	if r.Pruned != (archive.Pruned{}) {
		_, err = fmt.Fprintf(out, "deleted %s and %s (%s)\n", cli.Pluralize(r.Pruned.Snapshots, "snapshot"), cli.Pluralize(r.Pruned.Blobs, "blob"), cli.FormatSize(r.Pruned.Bytes))
	}
	return err
}

// warnAndCheckComplete prints warnings about what a new backup lacks, and returns an error if the backup is
// incomplete.
func (o *backupOptions) warnAndCheckComplete(c *cobra.Command, summary archive.Summary) error {
	if o.withBlobs {
		if upstreams, err := o.Client().Upstreams(c.Context()); err == nil && len(upstreams.Upstreams) > 0 {
			fmt.Fprintln(c.ErrOrStderr(), "note: layers that are only cached from an upstream are not in the backup while it can supply them; pin or sync an image to include it")
		}
	}
	warnIfStaleOrIncomplete(c.ErrOrStderr(), summary)
	if !summary.IsComplete() {
		return fmt.Errorf("the backup is incomplete: it lacks %s; check flotilla status, and repeat it", cli.Pluralize(summary.MissingTotal, "blob"))
	}
	return nil
}
