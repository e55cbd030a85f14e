package archivecmd

import (
	"fmt"
	"io"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// maxListedBlobs limits the missing blobs in text output. --json lists more.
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
