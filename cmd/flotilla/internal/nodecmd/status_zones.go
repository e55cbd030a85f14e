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
		switch {
		case z.PushesSurvive:
			pushes = "writable"
		case z.MayLosePushes:
			pushes = "may lose pushes"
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

// formatSurvivalGoal returns the goal in effect, with its meaning.
func formatSurvivalGoal(s admin.ClusterStatus) string {
	text := "node (pushes need no copy in a second zone)"
	if s.Survive == admin.SurviveZone {
		text = "zone (a push is acknowledged once two zones have stored it)"
	}
	if s.IsSurviveDefault {
		text += ", by default"
	}
	return text
}
