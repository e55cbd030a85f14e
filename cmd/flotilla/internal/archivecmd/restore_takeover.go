package archivecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// takeOverOptions holds the flags of restore --take-over.
type takeOverOptions struct {
	takesOver     bool
	zones         []string
	outlastsZones bool
}

func (o *restoreOptions) addTakeOverFlags(c *cobra.Command) {
	c.Flags().BoolVar(&o.takesOver, "take-over", false, "load only the metadata, and make s3://BUCKET/FOLDER this mesh's bucket")
	c.Flags().StringSliceVar(&o.zones, "zones", nil, "with --take-over: the zones that offload their blobs to the bucket; '' for none (default: as in the snapshot, else the only zone)")
	c.Flags().BoolVar(&o.outlastsZones, "outlasts-zones", false, "with --take-over: state that the bucket survives the loss of any one of --zones")
	o.addEncryptionFlags(c)
}

func (o *restoreOptions) checkTakeOverFlags(c *cobra.Command, location string) error {
	for _, name := range []string{"zones", "outlasts-zones", "s3-encryption", "s3-encryption-key-id"} {
		if c.Flags().Changed(name) && !o.takesOver {
			return cli.NewUsageError(fmt.Errorf("--%s needs --take-over", name))
		}
	}
	if o.takesOver && (len(o.repos) > 0 || !archive.IsBucketURL(location)) {
		return cli.NewUsageError(errors.New("--take-over needs s3://BUCKET/FOLDER, and restores all repositories"))
	}
	return nil
}

// planTakeOver returns the section that the mesh will have, once all members have read the bucket, and its status so far.
func (o *restoreOptions) planTakeOver(c *cobra.Command, store archive.Store, snapshot *archive.Snapshot) (bucket admin.Bucket, _ admin.BucketStatus, _ error) {
	status, err := o.Client().BucketStatus(c.Context())
	if err != nil {
		return bucket, status, err
	}
	bucket = status.Bucket // the nodes may reach the server at another address than this command
	if bucket.URL != store.String() {
		old, err := snapshot.ReadBucket(c.Context())
		if err != nil {
			return bucket, status, err
		}
		bucket = archive.DescribeBucket(store.String())
		bucket.URLStyle = strings.TrimPrefix(o.urlStyle, "auto")
		bucket.InstanceRole = o.usesInstanceRole || old.InstanceRole
		bucket.Zones = old.Zones
		bucket.OutlastsZones = old.OutlastsZones
	}
	if c.Flags().Changed("zones") {
		bucket.Zones = append([]string{}, o.zones...)
		bucket.OutlastsZones = o.outlastsZones
	}
	bucket, err = o.Client().CheckBucket(c.Context(), bucket)
	return bucket, status, err
}

// checkForClones does not guess whose snapshot is wanted, if two copies of a mesh have saved into its bucket. It refuses a
// take-over, which cannot be undone, and warns before any other restore.
func (o *restoreOptions) checkForClones(c *cobra.Command, newest *archive.Snapshot) error {
	if o.snapshot != "" || len(newest.Others) == 0 {
		return nil
	}
	unknown, err := newest.ListUnknownOthers(c.Context())
	if len(unknown) == 0 {
		return err
	}

	slices.Reverse(unknown)
	err = fmt.Errorf("the mesh of the newest snapshot, %s, has not made %s, as when a clone has saved here too: "+
		"choose one with --snapshot", newest.Name, cli.FormatShortList(unknown))
	if o.takesOver {
		return err
	}
	cli.Warnf(c, "%v", err)
	return nil
}

// takeOver changes the marker last of all that can be checked, because the old owner cannot take it back.
func (o *restoreOptions) takeOver(c *cobra.Command, store archive.Store, snapshot *archive.Snapshot, backup preview) error {
	bucket, status, err := o.planTakeOver(c, store, snapshot)
	if err != nil {
		return err
	}
	messages := cli.MessageWriter(c, o.asJSON)
	if !o.confirm.Yes {
		fmt.Fprintf(messages, "The blobs would stay in %s, which would become this mesh's bucket (zones: %s). "+
			"No other mesh could save or back up there any more.\n", store, bucket.DescribeZones())
	}
	if err := o.confirmFullRestore(c, "snapshot "+snapshot.Name, backup); err != nil {
		return err
	}
	if _, err := o.Client().DryRun().Restore(c.Context(), http.NoBody); err != nil {
		return err
	}
	dir, err := archive.TakeDirectory(c.Context(), store, status.Mesh)
	if err != nil {
		return err
	}
	if err := dir.Unlock(c.Context()); err != nil {
		cli.Warnf(c, "the lock was not released, so the first save may have to wait for it: %v", err)
	}
	write := func(ctx context.Context, w io.Writer) error {
		return snapshot.WriteTakeOver(ctx, w, bucket)
	}
	if err := archive.SendSteadily(c.Context(), write, func(stream io.Reader) error { return o.restoreWhole(c, stream, 0) }); err != nil {
		return err
	}
	fmt.Fprintf(messages, "The mesh serves %s (%s) from %s. Now start %s.\n",
		cli.Pluralize(backup.Blobs, "blob"), cli.FormatSize(backup.Bytes), store, cli.FormatCommand(c, "bucket save --watch"))
	return nil
}
