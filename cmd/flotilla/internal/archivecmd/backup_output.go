package archivecmd

import (
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// maxListedBlobs limits the missing blobs, and their images, in text output. --json lists more.
const maxListedBlobs = 100

// describeContents returns a phrase such as "2.0 KiB of metadata and 3 blobs (1.5 MiB)".
func describeContents(s archive.Summary) string {
	if s.Blobs == 0 {
		return fmt.Sprintf("%s of metadata, no blobs", cli.FormatSize(s.Metadata))
	}
	return fmt.Sprintf("%s of metadata and %s (%s)", cli.FormatSize(s.Metadata), cli.Pluralize(s.Blobs, "blob"), cli.FormatSize(s.Bytes))
}

// warnIfStaleOrIncomplete prints warnings if the backup may lack recent changes, or lacks blobs.
func warnIfStaleOrIncomplete(out io.Writer, s archive.Summary) {
	if s.Stale {
		fmt.Fprintf(out, "warning: the node reached no leader, so the backup may be behind: it has all changes until %s UTC (%s ago), and may lack later ones\n",
			s.CurrentAsOf.UTC().Format(time.DateTime), max(0, time.Since(s.CurrentAsOf)).Round(time.Second))
	}
	if s.Lost > 0 {
		fmt.Fprintf(out, "warning: the backup lacks %s that the mesh had already lost\n", cli.Pluralize(s.Lost, "blob"))
	}
	printMissing(out, s.Missing, s.MissingTotal)
	printGaps(out, s.Gaps)
}

// maxNamedObjects limits the archived objects in text output. --json lists more.
const maxNamedObjects = 3

// warnOfArchived names the objects of owner that a restore cannot read at once, if there are any.
func warnOfArchived(c *cobra.Command, owner string, archived archive.Archived) {
	if archived.Total == 0 {
		return
	}
	names := strings.Join(archived.Objects[:min(len(archived.Objects), maxNamedObjects)], ", ")
	cli.Warnf(c, "%s has %s (%s) in an archive storage class, such as %s; a restore fails unless they are thawed first: "+
		"remove the bucket's lifecycle rule, and copy them back to a class that can be read at once",
		owner, cli.Pluralize(archived.Total, "object"), cli.FormatSize(archived.Bytes), cli.QuoteIfUnprintable(names))
}

// printGaps lists up to maxListedBlobs images that lack blobs, one per line.
func printGaps(out io.Writer, gaps archive.Gaps) {
	images := gaps.Images[:min(len(gaps.Images), maxListedBlobs)]
	for _, image := range images {
		fmt.Fprintln(out, "lacks blobs:", cli.QuoteIfUnprintable(image))
	}
	if gaps.ImagesTotal > len(images) {
		fmt.Fprintf(out, "lacks blobs: %d more; see --json\n", gaps.ImagesTotal-len(images))
	}
}

// reportDamage describes the snapshots that --verify could not repair, and returns an error if there are any.
func reportDamage(out io.Writer, damaged []archive.DamagedSnapshot) error {
	var names []string
	for _, s := range damaged {
		names = append(names, s.Snapshot)
		if s.Unreadable != "" {
			fmt.Fprintf(out, "snapshot %s cannot be restored: %s\n", s.Snapshot, s.Unreadable)
			continue
		}
		fmt.Fprintf(out, "snapshot %s lacks %s:\n", s.Snapshot, cli.Pluralize(s.MissingTotal, "blob"))
		printMissing(out, s.Missing, s.MissingTotal)
		printGaps(out, s.Gaps)
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("the damage to %s was not repaired: %s; copy what is missing from another backup, or delete them from the folder snapshots", cli.Pluralize(len(names), "snapshot"), strings.Join(names, ", "))
}

// printMissing lists up to maxListedBlobs missing blobs, one per line, and then prints how many of total were
// not listed.
func printMissing(out io.Writer, blobs []admin.MissingBlob, total int) {
	blobs = blobs[:min(len(blobs), maxListedBlobs)]
	for _, m := range blobs {
		name := m.Digest.String()
		if m.Repository != "" {
			name = m.Repository + "@" + name
		}
		fmt.Fprintln(out, "missing:", cli.QuoteIfUnprintable(name+": "+m.Reason))
	}
	if total > len(blobs) {
		fmt.Fprintf(out, "missing: %d more; see --json\n", total-len(blobs))
	}
}
