package nodecmd

import (
	"fmt"
	"io"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// printBucket prints nothing if b is nil.
func printBucket(out io.Writer, b *admin.BucketStatus) {
	if b == nil {
		return
	}
	headline := "never saved"
	if !b.SavedAt.IsZero() {
		headline = "last save " + cli.FormatLocalTime(b.SavedAt)
	}
	if b.URL != "" {
		headline = b.URL + ", " + headline
	}
	fmt.Fprintf(out, "bucket   %s\n         %s\n", headline, b.DescribeUsage())
	if b.URL == "" { // the causes are hidden too
		return
	}
	for _, fault := range b.Faults {
		fmt.Fprintf(out, "         %s: %s\n", cli.FormatShortList(fault.Members), cli.QuoteIfUnprintable(fault.Reason))
	}
	if b.Failure != "" {
		fmt.Fprintf(out, "         the last save failed: %s\n", cli.QuoteIfUnprintable(b.Failure))
	}
}

// describeSavedCopies returns the end of the line "copies".
func describeSavedCopies(s admin.Status) string {
	if s.Bucket == nil || len(s.Bucket.Zones) == 0 || s.Bucket.IsUnsavedSinceFailover {
		return ""
	}
	text := "; blobs in the bucket are only cached on disks"
	if len(s.ZoneStatus) > 0 {
		text += " in " + strings.Join(s.Bucket.Zones, ", ")
	}
	switch {
	case s.Bucket.OutlastsZones:
		text += "; the bucket is declared to survive a zone failure"
	case len(s.ZoneStatus) > 0:
		text += ", where the bucket counts as their copy"
	}
	return text
}

// describeBucketInRemoval returns the sentence that follows describeSoleCopies, or "".
func describeBucketInRemoval(b admin.BucketStatus) string {
	switch {
	case b.SavedBlobs == 0:
		return ""
	case b.IsFailing():
		return " The bucket is failing, so its copies do not count now; saved blobs are available again when it recovers."
	case len(b.Zones) == 0, b.IsUnsavedSinceFailover:
		return " Saved blobs are restored from the bucket."
	}
	return " A blob in the bucket counts as having another copy."
}
