package fleetcmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// WhereCommand builds the command "where".
func WhereCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var until zoneWait
	var atSites siteWait
	c := &cobra.Command{
		Use:   "where IMAGE",
		Short: "Show which nodes, zones or edge sites have an image",
		Long: `Show which nodes and zones store which layers of an image, or with --site, which edge
sites serve it.
IMAGE is NAME, NAME:TAG or NAME@DIGEST, with or without the registry's host. The
default tag is latest. For a multi-platform image, all platforms are included unless
--platform selects one. Signatures and attestations count as parts of the image.

With --zone, the command succeeds only if that zone stores the whole image, and
otherwise fails with the reason. --wait waits for the image, for example in a pipeline
between push and rollout. --fetch copies the image to the zone now. To copy every new
push and keep it there, use flotilla pin. Blobs that the zone has offloaded to the bucket
count as stored while the bucket can be read; --fetch copies them to the disks.

--wait first checks a mirrored tag at its upstream, and waits for the image that a pull
gets. Without --fetch, NAME:TAG@DIGEST first waits until the tag points to that digest.

Anyone who may pull the image may use this command, with an account (see flotilla
login) or with the mesh's secret.

With --site, the command counts the edge sites that have reported that they serve the
image, and succeeds if --percent of them do. This needs the right to push to the
repository, or for a mirrored one, an account that may pull. Only administrators and
auditors see the names of the sites.

With --running, a site counts only if its pods run the image too: each container has
been ready for 30 seconds, and no pod has the tag's previous image. A site that is
offline or has no mirror agent is unknown, and never counts. A release
that changes only configuration keeps its image, so the command cannot wait for it.`,
		Example: `  flotilla where team/app:1.4 --zone lisbon --wait 2h --fetch
  flotilla where pos/till:stable --site 'shop-*' --wait 8h --percent 95
  flotilla where pos/till:canary --site 'shop-*' --label ring=1 --running --percent 95 --wait 1h`,
		Args: cli.OneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			use := frame.ToRead
			if until.fetch {
				use = frame.ToChange
			} else if until.zone != "" || atSites.sites.Site != "" {
				use = frame.ToVerify
			}
			image, err := frame.ParseImage(c.Context(), &r, args[0], use)
			if err != nil {
				return err
			}
			if err := atSites.validate(c, until); err != nil {
				return err
			}
			if c.Flags().Changed(atFlag) {
				return atSites.runAt(c, &r, image, asJSON)
			}
			began := time.Now()
			if image, err = resolveAwaitedImage(c.Context(), &r, image, until, atSites); err != nil {
				return err
			}
			until.spent = time.Since(began)
			if atSites.sites.Site != "" {
				return atSites.run(c, &r, image, until.wait-until.spent, asJSON)
			}
			if until.zone != "" {
				return runWhereForZone(c, &r, until, image, asJSON)
			}
			w, err := r.Client().Where(c.Context(), until.query(image))
			if err != nil {
				return frame.ExplainMissingTag(c.Context(), &r, err, image)
			}
			return cli.PrintResult(c, asJSON, w, printWhere)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	until.addFlags(c)
	atSites.addFlags(c)
	addAtFlag(c)
	return c
}

// runWhereForZone implements where --zone. With --json it prints the last response even if the image
// is incomplete.
func runWhereForZone(c *cobra.Command, r *cli.Remote, until zoneWait, image frame.ImageName, asJSON bool) error {
	found, err := until.waitForImage(c.Context(), r, image, newZoneProgressBar())
	if asJSON && found.Repository != "" {
		return errors.Join(cli.PrintJSON(c.OutOrStdout(), found), err)
	}
	if err != nil {
		return frame.ExplainMissingTag(c.Context(), r, err, image)
	}
	_, err = fmt.Fprintf(c.OutOrStdout(), "%s is complete at %s%s\n", image, until.zone, formatBucketShare(findZone(found, until.zone)))
	return err
}

// maxZoneColumns is how many zones fit side by side. With more, each zone gets its own line.
const maxZoneColumns = 5

func printWhere(out io.Writer, found admin.Whereabouts) error {
	fmt.Fprintf(out, "%s %s is %s\n", found.Repository, found.Reference, found.Digest)
	if found.Degraded {
		fmt.Fprintf(out, "the node is disconnected from the mesh; the tag may be %s\n", formatStaleness(found.Age))
	}
	if len(found.ExternalLayers) > 0 {
		fmt.Fprintln(out, cli.DescribeExternalLayers("the image", found.ExternalLayers))
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "KIND\tDIGEST\tSIZE\tSTORED AT")
	for _, p := range found.Parts {
		if p.AttachedTo != "" {
			fmt.Fprint(w, "attached ")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s", strings.TrimSpace(p.Kind+" "+p.Platform), cli.ShortDigest(p.Digest), cli.FormatSize(p.Size), formatHolders(p, found.Zones))
		switch p.Bucket {
		case admin.BucketReadable:
			fmt.Fprint(w, "\tin the bucket")
		case admin.BucketUnreadable:
			fmt.Fprint(w, "\tin the bucket, but unreadable")
		}
		if len(p.Lacking) > 0 {
			fmt.Fprintf(w, "\tmissing at %s", cli.FormatShortList(p.Lacking))
		}
		fmt.Fprintln(w)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if found.More {
		fmt.Fprintln(out, "the list is truncated")
	}
	for _, n := range found.Silent {
		fmt.Fprintf(out, "node %s did not answer: its copies are not listed\n", cli.FormatNodeWithZone(n))
	}
	var sums []string
	for _, z := range found.Zones {
		if found.Blocked != "" && z.Blobs == z.Of {
			sums = append(sums, "zone "+z.Zone+": stored, but blocked")
		} else {
			sums = append(sums, "zone "+z.Zone+": "+formatZoneSummary(z, found.Silent))
		}
	}
	if found.Blocked != "" {
		fmt.Fprintln(out, found.Blocked)
	}
	if slices.ContainsFunc(found.Parts, func(p admin.ImagePart) bool { return p.IsMissingBlob() && p.State == admin.PartAbsent }) {
		fmt.Fprintln(out, "the image cannot be pulled, because blobs are lost or were deleted; push it again")
	}
	absent := found.Absent()
	if len(absent) > 0 {
		fmt.Fprintf(out, "the mesh does not have the image for %s\n", cli.FormatShortList(absent))
	}
	afterHeading, between := ", ", "; "
	if len(sums) > maxZoneColumns {
		afterHeading, between = ":\n", "\n"
		fmt.Fprintln(out)
	}
	if found.More || len(absent) > 0 {
		fmt.Fprint(out, "of the listed blobs", afterHeading)
	}
	fmt.Fprintln(out, strings.Join(sums, between))
	return nil
}

// formatStaleness describes the maximum age of an answer. 0 means that the age is unknown.
func formatStaleness(d time.Duration) string {
	if d == 0 {
		return "stale"
	}
	return "up to " + d.Round(time.Second).String() + " stale"
}

// formatHolders lists the nodes that hold a part: one table cell per zone, or a single cell if there
// are many zones.
func formatHolders(p admin.ImagePart, zones []admin.ZoneParts) string {
	switch p.State {
	case admin.PartInLog:
		return "every node"
	case admin.PartAbsent:
		return "none: the repository does not have it"
	case admin.PartUnknown:
		return "unknown: the node is disconnected from the mesh"
	}
	if len(zones) > maxZoneColumns {
		var nodes []string
		for _, z := range zones {
			nodes = append(nodes, p.Holders[z.Zone]...)
		}
		return cli.FormatShortList(nodes)
	}
	var cells []string
	for _, z := range zones {
		cells = append(cells, z.Zone+": "+cli.FormatShortList(p.Holders[z.Zone]))
	}
	return strings.Join(cells, "\t")
}

// formatZoneSummary describes how much of the image a zone holds.
func formatZoneSummary(z admin.ZoneParts, silent []admin.NodeName) string {
	if z.Blobs == z.Of {
		return "complete" + formatBucketShare(z)
	}

	sum := fmt.Sprintf("%d of %d blobs, %s missing", z.Blobs, z.Of, cli.FormatSize(z.Left()))
	if z.Unsure {
		sum = describeUnsureZone(z, silent)
	}
	if why := cmp.Or(z.Why, z.Delta.String()); why != "" {
		sum += " (" + why + ")"
	}
	return sum
}

// describeUnsureZone returns a text such as "unknown, 2 nodes did not answer, and the others have 1 of 3 blobs".
func describeUnsureZone(z admin.ZoneParts, silent []admin.NodeName) string {
	count := 0
	for _, n := range silent {
		if n.Zone == z.Zone {
			count++
		}
	}

	text := "unknown, some nodes did not answer"
	if count > 0 {
		text = "unknown, " + cli.Pluralize(count, "node") + " did not answer"
	}
	if z.Blobs > 0 {
		text += fmt.Sprintf(", and the others have %d of %d blobs", z.Blobs, z.Of)
	}
	return text
}

func formatBucketShare(z admin.ZoneParts) string {
	if z.InBucket == 0 {
		return ""
	}
	return ", with " + cli.Pluralize(z.InBucket, "blob") + " in the bucket"
}

// findZone returns the zero value for a zone without members.
func findZone(found admin.Whereabouts, zone string) admin.ZoneParts {
	for _, z := range found.Zones {
		if z.Zone == zone {
			return z
		}
	}
	return admin.ZoneParts{}
}
