package archivecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
	"github.com/flotilla-registry/flotilla/node/backoff"
)

// saveOptions holds the flags of the command bucket save.
type saveOptions struct {
	backupOptions
	save  archive.SaveOptions
	watch bool
}

func bucketSaveCommand() *cobra.Command {
	o := saveOptions{backupOptions: backupOptions{withBlobs: true}}
	c := &cobra.Command{
		Use:   "save",
		Short: "Write the new blobs and a snapshot of the metadata into the bucket",
		Long: `Write the new blobs and a snapshot of the metadata into the mesh's bucket, and read the
blobs back. After that the disks may evict them. Once a day, a save also deletes old
snapshots and the blobs that only they need. A save does not count as a backup.

Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to a key that may write and delete.`,
		Example: "  flotilla bucket save --watch",
		Args:    cli.NoArguments,
		RunE:    func(c *cobra.Command, _ []string) error { return o.run(c) },
	}
	o.AddFlags(c)
	o.addStoreFlags(c)
	o.addEncryptionFlags(c)
	cli.AddJSONFlag(c, &o.asJSON)
	c.Flags().BoolVar(&o.watch, "watch", false, "keep running, and save at each interval")
	cli.AddDurationFlag(c.Flags(), &o.save.Interval, "every", time.Hour, "the interval between saves; status warns after three missed ones")
	cli.AddDurationFlag(c.Flags(), &o.save.KeepFor, "keep-for", 24*time.Hour, "how long snapshots stay, with the blobs that only they need")
	c.Flags().BoolVar(&o.save.Verify, "verify", false, "first read all objects, and replace damaged ones")
	c.Flags().BoolVar(&o.save.AdoptSnapshots, "adopt-snapshots", false, "let pruning delete the snapshots that this mesh has not made")
	c.Flags().BoolVar(&o.save.RewriteMarker, "rewrite-marker", false, "continue in a folder that has lost its files; blobs that were only there then count as lost")
	return c
}

func (o *saveOptions) run(c *cobra.Command) error {
	switch {
	case o.save.Interval < time.Second:
		return cli.NewUsageError(errors.New("--every must be 1s or more"))
	case o.save.KeepFor < 0:
		return cli.NewUsageError(errors.New("--keep-for must not be negative"))
	case !o.watch:
		return o.saveOnce(c)
	case o.save.Verify || o.save.AdoptSnapshots || o.save.RewriteMarker:
		return cli.NewUsageError(errors.New("--verify, --adopt-snapshots and --rewrite-marker are for a single save: omit --watch"))
	}
	for {
		if err := o.saveOnce(c); err != nil && c.Context().Err() == nil {
			cli.Warnf(c, "%v", err)
		}
		if !backoff.Sleep(c.Context(), o.save.Interval) {
			return nil
		}
	}
}

func (o *saveOptions) saveOnce(c *cobra.Command) error {
	status, err := o.Client().BucketStatus(c.Context())
	if err != nil {
		return err
	}
	if status.URL == "" {
		return errNoBucket
	}
	store, err := o.openBucket(c, status.URL, status.Bucket)
	if err != nil {
		return err
	}
	bar := progress.On(os.Stderr)
	save := o.save
	save.Mesh = o.Client()
	save.Status = status
	save.Fetch = func(ctx context.Context, known io.Reader) (io.ReadCloser, error) { return o.requestArchive(ctx, known) }
	save.Warn = func(text string) { cli.Warnf(c, "%s", text) }
	save.OnVerified = func(bytes, total int64) {
		if bar.Due() {
			bar.Show(bytes, total, fmt.Sprintf("read back %s of %s", cli.FormatSize(bytes), cli.FormatSize(total)))
		}
	}
	saved, err := archive.Save(c.Context(), store, save)
	bar.End()
	if saved.Snapshot == "" {
		return err
	}
	printErr := cli.PrintResult(c, o.asJSON, saved, func(out io.Writer, saved archive.Saved) error {
		return printIncrementalResult(out, incrementalResult{Added: saved.Added, Pruned: saved.Pruned})
	})
	warnIfStaleOrIncomplete(c.ErrOrStderr(), saved.Summary)
	if saved.PruningHeld != "" {
		cli.Warnf(c, "nothing is deleted from the bucket, because %s", saved.PruningHeld)
	}
	return errors.Join(err, printErr)
}
