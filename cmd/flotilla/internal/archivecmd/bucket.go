package archivecmd

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// BucketCommand returns the command bucket.
func BucketCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "bucket",
		Short: "Offload blobs to an S3 bucket, and save the metadata there",
		Long: `Keep the blobs and the metadata in an S3 bucket, which the section bucket of flotilla apply
names. Pushes are acknowledged from the disks. Once a blob is saved, the disks only cache it.
If all disks are lost, flotilla restore --take-over restores the registry as of the last save.`,
		Args: cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	status := &cobra.Command{Use: "status", Short: "Show what the bucket holds, and whether all members can read it"}
	c.AddCommand(bucketSaveCommand(), frame.ReportCommand(status, (*client.Client).BucketStatus, printBucketStatus, checkBucketStatus))
	return c
}

var errNoBucket = errors.New("the mesh has no bucket: add the section bucket with flotilla apply")

func printBucketStatus(out io.Writer, s admin.BucketStatus) error {
	if s.URL == "" {
		_, err := fmt.Fprintln(out, errNoBucket)
		return err
	}
	savedAt := "never"
	if !s.SavedAt.IsZero() {
		savedAt = cli.FormatTimestamp(s.SavedAt)
	}
	fmt.Fprintf(out, "bucket      %s\n", s.URL)
	fmt.Fprintf(out, "zones       %s\n", s.DescribeZones())
	fmt.Fprintf(out, "last save   %s\n", savedAt)
	fmt.Fprintf(out, "saved       %s (%s)\n", cli.Pluralize(s.SavedBlobs, "blob"), cli.FormatSize(s.SavedBytes))
	fmt.Fprintf(out, "only there  %s (in the bucket, and on no disk)\n", cli.FormatSize(s.OnlyBytes))
	_, err := fmt.Fprintf(out, "not saved   %s (%s)\n", cli.Pluralize(s.UnsavedBlobs, "blob"), cli.FormatSize(s.UnsavedBytes))
	fmt.Fprintf(out, "lifecycle   %s\n", cli.QuoteIfUnprintable(s.Rules.Describe()))
	if len(s.Silent) > 0 {
		_, err = fmt.Fprintf(out, "no answer   %s\n", cli.FormatShortList(s.Silent))
	}
	return err
}

func checkBucketStatus(s admin.BucketStatus) error {
	if len(s.Problems) == 0 {
		return nil
	}
	return errors.New(strings.Join(s.Problems, "\n"))
}
