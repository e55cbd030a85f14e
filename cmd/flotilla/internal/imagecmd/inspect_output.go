package imagecmd

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// escapedTable writes aligned rows. It escapes every cell, because the texts come from an image.
type escapedTable struct{ *tabwriter.Writer }

func (t escapedTable) addRow(cells ...string) {
	for i, cell := range cells {
		cells[i] = inspect.Escape(cell, "")
	}
	fmt.Fprintln(t, strings.Join(cells, "\t"))
}

// addField writes one row for each non-empty value. Only the first row shows the field's name.
func (t escapedTable) addField(name string, values ...string) {
	for _, value := range values {
		if value != "" {
			t.addRow(name, value)
			name = ""
		}
	}
}

// startSection ends the columns above, and writes the headings of a table.
func (t escapedTable) startSection(headings ...string) {
	fmt.Fprintln(t)
	t.addRow(headings...)
}

func printImageDetails(out io.Writer, d admin.ImageDetails) error {
	t := escapedTable{tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)}
	addImageFields(t, d)
	if len(d.Platforms) > 0 {
		t.startSection("PLATFORM", "DIGEST", "SIZE")
	}
	for _, p := range d.Platforms {
		size := cli.FormatSize(p.Size)
		if p.Missing {
			size = "not in the mesh"
		}
		t.addRow(cmp.Or(p.Name(), "-"), cli.ShortDigest(p.Digest), size)
	}
	addFindingsSections(t, d.Findings)
	if len(d.Layers) > 0 {
		t.startSection("LAYER", "SIZE", "COMMAND")
	}
	for _, layer := range d.Layers {
		size := "-"
		if layer.Digest != "" {
			size = cli.FormatSize(layer.Size)
		}
		t.addRow(cli.ShortDigest(layer.Digest), size, cmp.Or(strings.Join(strings.Fields(layer.Command), " "), "-"))
	}
	if len(d.Files) > 0 {
		t.startSection("FILE", "SIZE", "TYPE", "NAME")
	}
	for _, f := range d.Files {
		t.addRow(cli.ShortDigest(f.Digest), cli.FormatSize(f.Size), cmp.Or(f.PredicateType, f.MediaType), cmp.Or(f.Name, "-"))
	}
	if len(d.Attachments) > 0 {
		t.startSection("ATTACHED", "DIGEST", "SIZE", "FOR", "FORM", "NAME OR TYPE")
	}
	for _, a := range d.Attachments {
		for _, f := range inspect.ListDownloads(a) {
			t.addRow(f.Kind, cli.ShortDigest(f.Digest), cli.FormatSize(f.Size), cmp.Or(inspect.DescribeSubject(d, a), "all"), inspect.DescribeForm(a), inspect.DescribeFile(a, f))
		}
	}
	if d.Mirrored {
		t.startSection("The upstream may have attachments that the mesh has not fetched.")
	}
	return t.Flush()
}

func addImageFields(t escapedTable, d admin.ImageDetails) {
	t.addField("Name:", strings.TrimSuffix(d.Repository+":"+d.Tag, ":"))
	t.addField("Digest:", d.Digest.String())
	t.addField("Blocked:", d.Blocked)
	t.addField("Kind:", inspect.KindLabel(d.Kind))
	t.addField("Type:", d.ArtifactType)
	if d.Size > 0 {
		t.addField("Size:", cli.FormatSize(d.Size))
	}
	addSignatureFields(t, d)
	addFindingsField(t, d.Findings)
	t.addField("Attached to:", d.AttachedTo.String())
	t.addField("Pull:", d.PullCommand)
	if r := d.Retention; r != nil {
		t.addField("Retained because:", r.Reasons...)
		t.addField("Tags to be deleted:", strings.Join(r.DueTags, ", "))
		if !r.Goes.IsZero() {
			t.addField("Will be deleted:", formatDay(r.Goes)+", unless it is used again")
		} else if len(r.Reasons)+len(r.DueTags) == 0 {
			t.addField("Retained because:", "no retention rule deletes this untagged image")
		}
		if !r.LastPull.IsZero() && !r.IsLastPullAReason() {
			t.addField("Last pulled:", formatDay(r.LastPull))
		}
	}
	t.addField("Annotations:", formatPairs(d.Annotations)...)
	t.addField("Platform:", d.SelectedPlatform())
	if !d.Created.IsZero() {
		t.addField("Built:", cli.FormatLocalTime(d.Created))
	}
	if c := d.Config; c != nil {
		t.addField("Entrypoint:", inspect.FormatArguments(c.Entrypoint))
		t.addField("Command:", inspect.FormatArguments(c.Command))
		t.addField("User:", c.User)
		t.addField("Directory:", c.WorkingDir)
		t.addField("Ports:", strings.Join(c.Ports, ", "))
		t.addField("Environment:", c.Env...)
		t.addField("Labels:", formatPairs(c.Labels)...)
	}
}

func addSignatureFields(t escapedTable, d admin.ImageDetails) {
	verified := cmp.Or(d.Verified, new(admin.Verification))
	switch {
	case len(verified.SignedBy) > 0:
		t.addField("Signature:", "verified, by "+strings.Join(verified.SignedBy, ", "))
	case d.SignerUnknown:
		t.addField("Signature:", "attached, but by no configured signer")
	case d.Signed:
		t.addField("Signature:", "attached, not verified")
	default:
		t.addField("Signature:", "none attached")
	}
	var lines []string
	for _, a := range verified.Attested {
		line := a.Type + ", by " + a.By
		if !a.Time.IsZero() {
			line += ", " + cli.FormatLocalTime(a.Time)
		}
		lines = append(lines, line)
	}
	t.addField("Attested:", lines...)
}

// formatPairs returns KEY=VALUE for each entry, sorted by key.
func formatPairs(m map[string]string) (pairs []string) {
	for _, key := range slices.Sorted(maps.Keys(m)) {
		pairs = append(pairs, key+"="+m[key])
	}
	return pairs
}
