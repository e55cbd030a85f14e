package fleetcmd

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

func edgeTrustCommand() *cobra.Command {
	c := &cobra.Command{Use: "trust", Short: "Send all sites a new URL, CA certificate or host name of this centre", Args: cli.NoArguments}
	c.RunE = func(c *cobra.Command, _ []string) error { return c.Help() }
	c.AddCommand(edgeTrustSetCommand(), edgeTrustShowCommand())
	return c
}

func edgeTrustSetCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var url, caFile string
	var names []string
	c := &cobra.Command{
		Use:   "set",
		Short: "Change the URL, CA certificates or host names by which sites know this centre",
		Long: `Change the URL, CA certificates or host names by which sites know this centre. A site keeps
its old URL and CAs until it has reached this centre with the new ones, and never changes from
https to http. Keep the old URL until flotilla edge trust show succeeds.

Omitted flags change nothing. With '', sites keep the URL or CAs that they use.`,
		Example: `  flotilla edge trust set --url https://registry.example.org
  flotilla edge trust set --authorities old-and-new.pem`,
		Args: cli.NoArguments,
	}
	c.RunE = func(c *cobra.Command, _ []string) error {
		ca, err := frame.ReadCertificatesFlag("authorities", caFile)
		if err != nil {
			return err
		}
		edit := admin.SiteTrustEdit{Names: frame.ListIfGiven(c, "names", names), URL: frame.IfGiven(c, "url", url), CA: frame.IfGiven(c, "authorities", ca)}
		if edit.Names == nil && edit.URL == nil && edit.CA == nil {
			return cli.NewUsageError(errors.New("nothing to change: give --url, --authorities or --names"))
		}
		done, err := r.Client().EditSiteTrust(c.Context(), edit)
		if err != nil {
			return err
		}
		if err := cli.PrintChangeResult(c, asJSON, done, "sites get the change at their next contact; flotilla edge trust show tells which have applied it"); err != nil {
			return err
		}
		return cli.WarnAndCheckPropagation(c, done.Warnings, done.Everywhere)
	}
	c.Flags().StringVar(&url, "url", "", "URL at which sites reach this centre, in place of their --edge-of")
	c.Flags().StringVar(&caFile, "authorities", "", "PEM file with the CA certificates that verify this centre, in place of the sites' --edge-ca")
	c.Flags().StringSliceVar(&names, "names", nil, "host names by which image references name this centre, in addition to --registry-name and --public-url of its nodes")
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	return c
}

func edgeTrustShowCommand() *cobra.Command {
	var sites admin.SiteSelector
	c := &cobra.Command{
		Use:   "show",
		Short: "Show this centre's URL, CAs, host names and bundle key, and which sites have applied them",
		Long: `Show this centre's URL, CA certificates, host names and bundle key, and which sites have
applied them. The exit code is 1 unless all selected sites have.`,
	}
	c.Flags().StringVar(&sites.Site, "site", "*", "name or pattern of the sites to count")
	c.Flags().StringSliceVar(&sites.Labels, "label", nil, "count only sites with this label, such as ring=1; may be repeated")
	fetch := func(mesh *client.Client, ctx context.Context) (admin.SiteTrust, error) {
		return mesh.SiteTrust(ctx, sites)
	}
	return frame.ReportCommand(c, fetch, printSiteTrust, func(trust admin.SiteTrust) error {
		switch n := len(trust.Unconfirmed); {
		case n > 0:
			return fmt.Errorf("sites that have not applied these settings: %d", n)
		case trust.Counts[admin.TrustConfirmed] == 0:
			return errors.New("no site matches")
		}
		return nil
	})
}

func printSiteTrust(out io.Writer, trust admin.SiteTrust) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "url:\t%s\nnames:\t%s\n", cmp.Or(trust.URL, "not set, so each site uses the URL that it has"), cmp.Or(strings.Join(trust.Names, " "), "-"))
	for block, rest := pem.Decode([]byte(trust.CA)); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			fmt.Fprintf(w, "CA:\t%q, valid until %s\n", cert.Subject, cli.FormatTimestamp(cert.NotAfter))
		}
	}
	for _, key := range trust.BundleKeys {
		fmt.Fprintf(w, "bundle key:\t%s\n", key)
	}
	if len(trust.RetiredKeys) > 0 {
		fmt.Fprintf(w, "replaced keys:\t%s\n", strings.Join(trust.RetiredKeys, " "))
	}
	confirmed := trust.Counts[admin.TrustConfirmed]
	fmt.Fprintf(w, "confirmed:\t%d of %d sites have applied these settings\n", confirmed, confirmed+len(trust.Unconfirmed))
	if len(trust.Unconfirmed) > 0 {
		fmt.Fprintln(w, "\nSITE\tSTATE\tREASON")
	}
	for _, site := range trust.Unconfirmed {
		fmt.Fprintf(w, "%s\t%s\t%s\n", site.Site, site.State, site.Why)
	}
	err := w.Flush()
	printSilentMembers(out, trust.Silent)
	return err
}
