package imagecmd

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
	"github.com/flotilla-registry/flotilla/node"
)

// QuotaCommand builds the command "quota".
func QuotaCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "quota",
		Short: "Limit the total size of repositories",
		Long: `Limit the total size of the repositories that match some patterns. A push that does not
fit is refused with the figures that flotilla quota list shows. A quota deletes nothing,
and deleting an image frees its bytes at once. All quotas that match a repository apply.
A blob counts once in a quota. Cached layers of mirrored repositories do not count.`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(quotaSetCommand(), frame.ListCommand("List the quotas and their usage", fetchQuotas, printQuotas), quotaRemoveCommand())
	return c
}

func quotaSetCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	c := &cobra.Command{
		Use:     "set PATTERN... SIZE",
		Aliases: []string{"add"},
		Short:   "Add a quota, or change the one with the same patterns",
		Example: `  flotilla quota set 'team-a/**' 500GiB
  flotilla quota set 'ci/**' 'cache/**' 2TiB`,
		Args: cobra.ArbitraryArgs,
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) < 2 {
				return cli.NewUsageError(fmt.Errorf("%s needs a pattern and a size, such as 'team/**' 500GiB", c.CommandPath()))
			}
			last := len(args) - 1
			bytes, err := node.ParseSize(args[last])
			if err != nil {
				return cli.NewUsageError(err)
			}
			quota := admin.Quota{Repositories: parseQuotaPatterns(c.Context(), &r, args[:last]), Bytes: bytes}
			if err := node.CheckQuota(quota); err != nil {
				return cli.NewUsageError(err)
			}
			before, _ := r.Client().Quotas(c.Context()) // the change reports a server that fails
			done, err := r.Client().SetQuota(c.Context(), quota)
			if err != nil {
				return err
			}
			text := fmt.Sprintf("the quota %s is now %s", quota.Name(), cli.FormatSize(bytes))
			for _, old := range before.Quotas {
				if old.Bytes != bytes && slices.Equal(old.Repositories, slices.Sorted(slices.Values(quota.Repositories))) {
					text += "; it was " + cli.FormatSize(old.Bytes)
				}
			}
			return cli.ReportChange(c, asJSON, done, text)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func quotaRemoveCommand() *cobra.Command {
	return frame.Remover[admin.QuotaChange]{
		Noun: "quota",
		Name: func(c *cobra.Command, r *cli.Remote, args []string) (string, error) {
			if len(args) == 0 {
				return "", cli.NewUsageError(fmt.Errorf("%s needs the patterns of the quota", c.CommandPath()))
			}
			return admin.Quota{Repositories: slices.Compact(slices.Sorted(slices.Values(parseQuotaPatterns(c.Context(), r, args))))}.Name(), nil
		},
		Send: func(mesh *client.Client, ctx context.Context, name string) (admin.QuotaChange, error) {
			return mesh.RemoveQuota(ctx, strings.Split(name, ","))
		},
	}.BuildCommand(&cobra.Command{Use: "remove PATTERN...", Short: "Remove the quota that has these patterns", Args: cobra.ArbitraryArgs})
}

// parseQuotaPatterns also accepts patterns that are joined by commas, as quota list prints them.
func parseQuotaPatterns(ctx context.Context, r *cli.Remote, args []string) (patterns []string) {
	for pattern := range strings.SplitSeq(strings.Join(args, ","), ",") {
		patterns = append(patterns, r.ResolveUpstreamHost(ctx, pattern))
	}
	return patterns
}

func fetchQuotas(mesh *client.Client, ctx context.Context) (admin.QuotaList, error) {
	list, err := mesh.Quotas(ctx)
	if client.StatusCode(err) == http.StatusForbidden {
		err = fmt.Errorf("%w; flotilla space shows the quotas of the repositories that you may push to", err)
	}
	return list, err
}

func printQuotas(out io.Writer, list admin.QuotaList) error {
	if len(list.Quotas) == 0 {
		_, err := fmt.Fprintln(out, "no quotas")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "QUOTA\tUSED\tLIMIT\tPERCENT USED\tUNTAGGED SIZE")
	for _, q := range list.Quotas {
		fmt.Fprintf(w, "%s\t%s\t%s\t%d%%\t%s\n", q.Name(), cli.FormatSize(q.UsedBytes), cli.FormatSize(q.Bytes), q.Percent(), cli.FormatSize(q.UntaggedBytes))
	}
	for _, q := range list.Quotas {
		if kept := q.EarlierReleases.Describe(); kept != "" {
			fmt.Fprintf(w, "in %s, %s\n", q.Name(), kept)
		}
		if q.CoversMirrors {
			fmt.Fprintln(w, admin.DescribeMirroredQuota(q.Quota))
		}
	}
	return w.Flush()
}
