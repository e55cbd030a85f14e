package archivecmd

import (
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// BundleCommand returns the command bundle.
func BundleCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "bundle",
		Short: "Export images to files for an air-gapped site, and import them there",
		Long: `Export images to files for an air-gapped site, and import them there. A bundle is a signed
OCI image layout with the site's desired tags, and the blobs that the site does not have yet.`,
		Example: `  flotilla bundle key                                  # at the centre
  flotilla bundle export /media/usb/b1 --repo 'pos/**'
  flotilla bundle trust KEY --allow 'pos/**'           # at the site, once
  flotilla bundle import /media/usb/b1`,
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(bundleExportCommand(), bundleImportCommand(), bundleInspectCommand(), bundleInventoryCommand(), bundleKeyCommand(), bundleReportCommand(), bundleTrustCommand())
	return c
}

func bundleInventoryCommand() *cobra.Command {
	var r cli.Remote
	var pattern string
	c := &cobra.Command{
		Use:   "inventory",
		Short: "Print this site's blobs and state, as JSON for bundle export --have and bundle report",
		Args:  cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			inventory, err := r.Client().Inventory(c.Context(), pattern)
			if err != nil {
				return err
			}
			return json.NewEncoder(c.OutOrStdout()).Encode(inventory)
		},
	}
	r.AddFlags(c)
	c.Flags().StringVar(&pattern, "repo", "", "list only the blobs of repositories that match this pattern")
	cli.MarkRepositoryFlag(c, "repo")
	c.Flags().Bool("json", true, "print the result as JSON, which is its only form")
	return c
}

func bundleKeyCommand() *cobra.Command {
	var r cli.Remote
	var keyFile string
	var confirm cli.Confirmation
	var replace, asJSON bool
	c := &cobra.Command{
		Use:   "key",
		Short: "Print the public key with which this mesh signs bundles",
		Long: `Print the public key with which this mesh signs bundles. The key is created on first use,
is encrypted with the mesh's secret, and is in backups.`,
		Args: cli.NoArguments,
		RunE: func(c *cobra.Command, _ []string) error {
			if replace && keyFile != "" {
				return cli.NewUsageError(errors.New("--replace changes the mesh's own key, and cannot be used with --key-file"))
			}
			if confirm.DryRun && !replace { // even reading the key may create it
				return cli.NewUsageError(errors.New("--dry-run needs --replace"))
			}
			if replace && !confirm.Yes {
				return confirm.StopWithPreview(c, asJSON, "The signing key would be discarded. Connected sites get the new key automatically; air-gapped sites must trust it before they can import another bundle.")
			}
			key, err := getOrReplacePublicKey(c.Context(), &r, keyFile, replace)
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, key, func(out io.Writer, key admin.BundleKey) error {
				_, err := fmt.Fprintln(out, key.Key)
				return err
			})
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&keyFile, "key-file", "", "print the public key of this private key instead; needs no node")
	c.Flags().BoolVar(&replace, "replace", false, "discard the mesh's key, and create a new one")
	confirm.AddFlags(c, "confirm --replace")
	return c
}

func getOrReplacePublicKey(ctx context.Context, r *cli.Remote, keyFile string, replace bool) (admin.BundleKey, error) {
	if keyFile == "" {
		return r.Client().SigningKey(ctx, replace)
	}
	private, err := readSigningKey(keyFile)
	if err != nil {
		return admin.BundleKey{}, err
	}
	public := bundle.PublicKeyOf(private)
	return admin.BundleKey{Key: public.String(), ID: public.ID()}, nil
}

func readSigningKey(name string) (ed25519.PrivateKey, error) {
	text, err := readAtMost(name, 64<<10)
	if err != nil {
		return nil, cli.NewUsageError(fmt.Errorf("--key-file: %w", err))
	}
	if text, err = textfile.PrivateKey(text); err != nil {
		return nil, cli.NewUsageError(fmt.Errorf("--key-file %s %w", name, err))
	}
	key, err := bundle.ParsePrivateKey(text)
	if err != nil {
		return nil, cli.NewUsageError(fmt.Errorf("--key-file %s: %w", name, err))
	}
	return key, nil
}

// readAtMost returns the first bytes of a file.
func readAtMost(name string, limit int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}

func bundleTrustCommand() *cobra.Command {
	var r cli.Remote
	var patterns []string
	var remove, asJSON bool
	var confirm cli.Confirmation
	c := &cobra.Command{
		Use:   "trust [KEY --allow PATTERN | KEY --remove]",
		Short: "Accept bundles that a key has signed, or list the trusted keys",
		Long: `Accept bundles that a key has signed, for the repositories that match --allow. Get the key
from "flotilla bundle key" at the centre, and not from the drive that holds the bundle.
Trusting a key again replaces its patterns. Without a key, list the trusted keys.`,
		Args: cli.AtMostOneArgument("key"),
		RunE: func(c *cobra.Command, args []string) (err error) {
			var done cli.Change
			switch hasPatterns := len(patterns) > 0; {
			case len(args) == 0 && (remove || hasPatterns):
				return cli.NewUsageError(errors.New("--allow and --remove need a key"))
			case len(args) == 0:
			case remove == hasPatterns:
				return cli.NewUsageError(errors.New("give either --allow with the repositories that the key may change, such as 'pos/**', or --remove"))
			default:
				done, err = proposeTrust(c.Context(), strings.TrimSpace(args[0]), patterns).Submit(c, confirm, asJSON)
			}
			if err != nil {
				return err
			}
			cli.PrintWarnings(c, done.Warnings)
			list, err := r.Client().TrustedKeys(c.Context())
			if err != nil {
				return err
			}
			return cli.PrintResult(c, asJSON, list, printTrustedKeys)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	confirm.AddFlags(c, cli.UnusedYesUsage)
	c.Flags().StringSliceVar(&patterns, "allow", nil, "pattern of the repositories that the key's bundles may change; repeatable")
	cli.MarkRepositoryFlag(c, "allow")
	c.Flags().BoolVar(&remove, "remove", false, "stop trusting the key, which may be given by its ID")
	return c
}

// proposeTrust returns the change that trusts a key for patterns, or without any stops trusting it.
func proposeTrust(ctx context.Context, key string, patterns []string) cli.Proposal[cli.Change] {
	if len(patterns) == 0 {
		return cli.Proposal[cli.Change]{
			Preview: "The key would no longer be trusted.",
			Send:    func(mesh *client.Client) (cli.Change, error) { return cli.Change{}, mesh.DistrustKey(ctx, key) },
		}
	}
	send := func(mesh *client.Client) (done cli.Change, _ error) {
		list, _ := mesh.TrustedKeys(ctx) // the change reports a server that fails
		for _, old := range list.Keys {
			if lost := oci.UncoveredPatterns(old.Allow, patterns); old.Key == key && len(lost) > 0 {
				done.Warnings = []string{"this replaces the key's patterns, and drops " + strings.Join(lost, ", ") + "; to keep them, repeat them with --allow"}
			}
		}
		return done, mesh.TrustKey(ctx, key, patterns)
	}
	return cli.Proposal[cli.Change]{Preview: "The key would be trusted for " + strings.Join(patterns, ", ") + ".", Send: send}
}

func printTrustedKeys(out io.Writer, list admin.TrustedKeys) error {
	if len(list.Keys) == 0 {
		_, err := fmt.Fprintln(out, "no trusted keys")
		return err
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "ID\tKEY\tREPOSITORIES")
	for _, key := range list.Keys {
		fmt.Fprintf(w, "%s\t%s\t%s\n", cli.QuoteIfUnprintable(key.ID), cli.QuoteIfUnprintable(key.Key), cli.QuoteIfUnprintable(strings.Join(key.Allow, ", ")))
	}
	return w.Flush()
}
