package archivecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

// minKeptIntervals protects a mesh from a copy of its disks. Such a clone stops pruning only once the original has written
// a snapshot that it does not know, so the original's earlier ones must last until then.
const minKeptIntervals = 3

// saveOptions holds the flags of the command bucket save.
type saveOptions struct {
	backupOptions
	save        archive.SaveOptions
	watch       bool
	hasNoClones bool
}

func bucketSaveCommand() *cobra.Command {
	o := saveOptions{backupOptions: backupOptions{withBlobs: true}}
	c := &cobra.Command{
		Use:   "save",
		Short: "Write the new blobs and a snapshot of the metadata into the bucket",
		Long: `Write the new blobs and a snapshot of the metadata into the mesh's bucket, and read the
blobs back. After that the disks may evict them. Once a day, a save also deletes old
snapshots and the blobs that only they need, even if the bucket is full. A save does not
count as a backup.

While the command runs with --watch, pushes and syncs wait for a save if a disk is full.

Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to a key that may write and delete.`,
		Example: "  flotilla bucket save --watch",
		Args:    cli.NoArguments,
		RunE:    func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	o.AddFlags(c)
	o.addRoleAndTimeoutFlags(c)
	o.addEncryptionFlags(c)
	cli.AddJSONFlag(c, &o.asJSON)
	c.Flags().BoolVar(&o.watch, "watch", false, "keep running, and save at each interval, or sooner when the disks fill")
	cli.AddDurationFlag(c.Flags(), &o.save.Interval, "every", time.Hour, "the interval between saves; status warns after three missed ones")
	cli.AddDurationFlag(c.Flags(), &o.save.KeepFor, "keep-for", 24*time.Hour, "how long snapshots are kept, with the blobs that only they need; at least three times --every")
	c.Flags().BoolVar(&o.hasNoClones, "no-clones", false, "allow a shorter --keep-for, by stating that no other copy of this mesh uses the bucket")
	c.Flags().BoolVar(&o.save.Verify, "verify", false, "first read all objects, and replace damaged ones; other saves go on meanwhile")
	c.Flags().BoolVar(&o.save.AdoptSnapshots, "adopt-snapshots", false, "let pruning delete the snapshots that this mesh has not made")
	c.Flags().BoolVar(&o.save.RewriteMarker, "rewrite-marker", false, "continue in a folder that has lost its files; blobs that were only there then count as lost")
	return c
}

func (o *saveOptions) run(c *cobra.Command) error {
	minKeepFor := minKeptIntervals * o.save.Interval
	if !c.Flags().Changed("keep-for") {
		o.save.KeepFor = max(o.save.KeepFor, minKeepFor)
	}
	switch {
	case o.save.Interval < time.Second:
		return cli.NewUsageError(errors.New("--every must be 1s or more"))
	case o.save.KeepFor < 0:
		return cli.NewUsageError(errors.New("--keep-for must not be negative"))
	case o.save.KeepFor < minKeepFor && !o.hasNoClones:
		return cli.NewUsageError(fmt.Errorf("with --keep-for below %s, a mesh that runs on copied disks could delete the original's blobs: "+
			"raise it, or add --no-clones if no other copy of this mesh uses the bucket", minKeepFor))
	case !o.watch:
		return o.saveOnce(c)
	case o.save.Verify || o.save.AdoptSnapshots || o.save.RewriteMarker:
		return cli.NewUsageError(errors.New("--verify, --adopt-snapshots and --rewrite-marker are for a single save: omit --watch"))
	}
	w := saveWatcher{
		interval: o.save.Interval,
		poll: func(ctx context.Context, state admin.BucketSaverState) (admin.BucketStatus, error) {
			return o.Client().PollBucket(ctx, state)
		},
		save: func(status admin.BucketStatus) (bool, error) { return o.saveAndPrint(c, status) },
		warn: func(text string) { cli.Warnf(c, "%s", text) },
	}
	return w.watch(c.Context())
}

func (o *saveOptions) saveOnce(c *cobra.Command) error {
	status, err := o.Client().BucketStatus(c.Context())
	if err != nil {
		return err
	}
	if status.URL == "" {
		return errNoBucket
	}
	_, err = o.saveAndPrint(c, status)
	return err
}

func (o *saveOptions) saveAndPrint(c *cobra.Command, status admin.BucketStatus) (isCommitted bool, _ error) {
	store, err := o.openBucket(c, status.URL, status.Bucket)
	if err != nil {
		return false, err
	}
	defer o.closeConnections()
	var counts saveProgress
	if !term.IsTerminal(int(os.Stderr.Fd())) {
		defer counts.startLogging(c.Context(), c.ErrOrStderr(), status.UnsavedBytes)()
	}
	bar := progress.On(os.Stderr)
	save := o.save
	save.Mesh = o.Client()
	save.Status = status
	save.QuotaTimeout = o.bucketTimeout
	save.IsSingle = !o.watch
	save.Fetch = func(ctx context.Context, known io.Reader) (io.ReadCloser, error) {
		download, err := o.requestArchive(ctx, known)
		if err != nil {
			return nil, err
		}
		download.Reader = io.TeeReader(download.Reader, &counts)
		return download, nil
	}
	save.FetchMetadata = func(ctx context.Context, _ io.Reader) (io.ReadCloser, error) {
		return o.Client().BackupUnconfirmed(ctx, false, nil)
	}
	save.Warn = func(text string) { cli.Warnf(c, "%s", text) }
	save.OnVerified = func(bytes, total int64) {
		counts.verified.Store(bytes)
		if bar.Due() {
			bar.Show(bytes, total, fmt.Sprintf("read back %s of %s", cli.FormatSize(bytes), cli.FormatSize(total)))
		}
	}
	saved, err := archive.Save(c.Context(), store, save)
	bar.End()
	if saved.Snapshot == "" {
		return false, err
	}
	printErr := cli.PrintResult(c, o.asJSON, saved, func(out io.Writer, saved archive.Saved) error {
		return printIncrementalResult(out, incrementalResult{Added: saved.Added, Pruned: saved.Pruned})
	})
	if saved.Lost > 0 {
		cli.Warnf(c, "the snapshot lacks %s that the mesh had already lost", cli.Pluralize(saved.Lost, "blob"))
	}
	printMissing(c.ErrOrStderr(), saved.Missing, saved.MissingTotal)
	printGaps(c.ErrOrStderr(), saved.Gaps)
	if saved.PruningHeld != "" {
		cli.Warnf(c, "nothing is deleted from the bucket, because %s", saved.PruningHeld)
	}
	return true, errors.Join(err, printErr)
}

const progressLineInterval = 30 * time.Second

// saveProgress counts the bytes of a save, for a log that cannot show a progress bar.
type saveProgress struct{ received, verified atomic.Int64 }

// Write counts bytes as received.
func (p *saveProgress) Write(b []byte) (int, error) {
	p.received.Add(int64(len(b)))
	return len(b), nil
}

func (p *saveProgress) startLogging(ctx context.Context, out io.Writer, expected int64) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var logging sync.WaitGroup
	logging.Go(func() {
		for backoff.Sleep(ctx, progressLineInterval) {
			fmt.Fprintf(out, "saving: received %s of about %s, read back %s\n",
				cli.FormatSize(p.received.Load()), cli.FormatSize(expected), cli.FormatSize(p.verified.Load()))
		}
	})
	return func() {
		cancel()
		logging.Wait()
	}
}
