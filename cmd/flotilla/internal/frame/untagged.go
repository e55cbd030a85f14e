package frame

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// SetUntaggedRetention sets keep-untagged, and returns its new value. Any value other than "forever"
// deletes manifests, and therefore needs --yes.
func SetUntaggedRetention(c *cobra.Command, r *cli.Remote, keep string, confirm cli.Confirmation, asJSON bool) (d time.Duration, _ error) {
	if keep != "forever" {
		if err := (*cli.DayDuration)(&d).Set(keep); err != nil || d < 0 {
			return 0, cli.NewUsageError(fmt.Errorf("keep-untagged %q: must be a duration such as 30d, or forever", keep))
		}
	}
	if !confirm.DryRun && (d == 0 || confirm.Yes) {
		return d, r.Client().SetUntaggedRetention(c.Context(), d)
	}
	if confirm.DryRun {
		err := cli.CheckChange(c, func(mesh *client.Client) ([]string, error) { return nil, mesh.SetUntaggedRetention(c.Context(), d) })
		if err != nil {
			return 0, err
		}
	}
	s, err := r.Client().Status(c.Context())
	if err != nil {
		return 0, err
	}
	preview := "Manifests without a tag would be kept forever."
	if d > 0 {
		preview = fmt.Sprintf("Every repository of the mesh at %s would lose the manifests that have had no tag for %s,\n"+
			"except those that an index lists or that refer to an existing manifest. Those stay too that are\n"+
			"pinned or were pulled in that time. Deletions begin an hour later.",
			r.DisplayServer(), settings.FormatDuration(d))
	}
	preview += fmt.Sprintf(" Currently they are kept %s.", FormatRetention(s.Cluster.UntaggedAfter))
	if kept := FetchUntaggedTotal(c.Context(), r).EarlierReleases.Describe(); kept != "" {
		preview += "\n" + kept + "."
	}
	return 0, confirm.StopWithPreview(c, asJSON, preview)
}

// FormatRetention returns "forever" or a phrase such as "for 30d".
func FormatRetention(d time.Duration) string {
	if d > 0 {
		return "for " + settings.FormatDuration(d)
	}
	return "forever"
}

// UntaggedTotal is the sum that gc reports for the untagged images of all repositories.
type UntaggedTotal struct {
	UntaggedImages int   `json:"untaggedImages,omitempty"`
	UntaggedBytes  int64 `json:"untaggedBytes,omitempty"`

	EarlierReleases admin.EarlierReleases `json:"earlierReleases,omitzero"`

	hasBucket bool
}

// FetchUntaggedTotal returns the number and size of all untagged images. It returns the zero value on error,
// because gc must work without these figures.
func FetchUntaggedTotal(ctx context.Context, r *cli.Remote) UntaggedTotal {
	list, err := r.Client().Space(ctx, "")
	if err != nil {
		return UntaggedTotal{}
	}
	total := list.Total()
	return UntaggedTotal{total.UntaggedImages, total.UntaggedBytes, list.SumEarlierReleases(), list.Bucket != nil}
}

// Print prints the total as a part of the output of gc.
func (t UntaggedTotal) Print(out io.Writer) {
	if t.UntaggedImages > 0 {
		fmt.Fprintf(out, "up to %s are in %s; flotilla space shows where, and with --untagged why each is retained\n",
			cli.FormatSize(t.UntaggedBytes), cli.Pluralize(t.UntaggedImages, "untagged image"))
	}
	if text := t.EarlierReleases.Describe(); text != "" {
		fmt.Fprintln(out, "among all images, tagged or not,", text)
	}
	if t.hasBucket {
		fmt.Fprintln(out, "the bucket keeps deleted blobs until a save removes their snapshots; flotilla bucket save --keep-for 0s --no-clones does that now")
	}
}
