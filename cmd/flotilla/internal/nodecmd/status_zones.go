package nodecmd

import (
	"fmt"
	"io"
	"text/tabwriter"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// printZones prints what the loss of each zone would cost. It prints nothing for a mesh with one
// zone.
func printZones(out io.Writer, zones []admin.ZoneStatus) error {
	if len(zones) == 0 {
		return nil
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nZONE\tUP\tIF ZONE FAILS\tSINGLE-ZONE BLOBS\tRAFT LOG")
	for _, z := range zones {
		pushes := "read-only"
		blobs := "unknown"
		log := "unknown"
		if z.PushesSurvive {
			pushes = "writable"
		}
		if z.OnlyHere != nil {
			blobs = fmt.Sprint(*z.OnlyHere)
		}
		if !z.OnlyHereSince.IsZero() {
			blobs += " since " + cli.FormatLocalTime(z.OnlyHereSince)
		}
		switch {
		case z.LogLag == nil:
		case *z.LogLag == 0:
			log = "current"
		default:
			log = fmt.Sprintf("%d behind", *z.LogLag)
		}
		fmt.Fprintf(w, "%s\t%d of %d\t%s\t%s\t%s\n", z.Name, z.Up, z.Members, pushes, blobs, log)
	}
	return w.Flush()
}
