package frame

import (
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// PrintReleaseChanges prints the rows that a recall, a rollback, an undo and a resume share.
func PrintReleaseChanges(out io.Writer, changes []admin.ReleaseChange) error {
	if len(changes) == 0 {
		return nil
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TAG\tFROM\tTO\tTARGET RELEASED AT\tDISTANCE\tSITES SWITCHING")
	for _, c := range changes {
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n",
			c.Name(), c.DescribeFrom(), c.DescribeTo(), cli.FormatLocalTime(c.Released), c.DescribeDistance(), c.DescribeSites())
	}
	return w.Flush()
}
