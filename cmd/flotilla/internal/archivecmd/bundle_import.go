package archivecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/imagearchive"
)

// importOptions holds the flags of bundle import.
type importOptions struct {
	cli.Remote
	admin.ImportOptions
	naming             imagearchive.Naming
	isUnsigned, asJSON bool
}

func bundleImportCommand() *cobra.Command {
	var o importOptions
	c := &cobra.Command{
		Use:   "import FOLDER | FILE | -",
		Short: "Import a bundle, a docker save file or an OCI layout",
		Long: `Import a bundle that a trusted key has signed. Tags switch once their images are complete,
and tags that the bundle no longer includes are removed. Blobs that the mesh has are not
read, so repeating an interrupted import resumes it.

With --unsigned, push the images of a docker save file or of an OCI layout, which may be
compressed with gzip. That needs only the right to push, and removes nothing.`,
		Example: `  flotilla bundle import /media/usb/b1
  flotilla bundle import --unsigned app.tar.gz`,
		Args: cli.OneArgument("bundle"),
		RunE: func(c *cobra.Command, args []string) error {
			switch {
			case !o.isUnsigned && o.naming != imagearchive.Naming{}:
				return cli.NewUsageError(errors.New("--repo, --tag and --keep-host need --unsigned; a bundle's names are signed"))
			case o.isUnsigned && o.AllowOlder:
				return cli.NewUsageError(errors.New("--allow-older cannot be used with --unsigned"))
			}
			in, err := openArchiveInput(c, args[0], o.isUnsigned)
			if err != nil {
				return err
			}
			defer in.close()
			if o.isUnsigned {
				return in.annotateError(o.importUnsigned(c, in.Archive))
			}
			return in.annotateError(o.importBundle(c, in))
		},
	}
	o.AddFlags(c)
	cli.AddJSONFlag(c, &o.asJSON)
	f := c.Flags()
	f.BoolVar(&o.DryRun, "dry-run", false, "show what would change, and change nothing")
	f.BoolVar(&o.AllowOlder, "allow-older", false, "apply a bundle that is older than the last, is from another centre or for another site, or removes most tags")
	f.BoolVar(&o.isUnsigned, "unsigned", false, "read a docker save file or a plain OCI layout")
	f.StringVar(&o.naming.Repo, "repo", "", "with --unsigned: the repository for all images (default: their names in the archive)")
	cli.MarkRepositoryFlag(c, "repo")
	f.StringVar(&o.naming.Tag, "tag", "", "with --unsigned: the tag for the image (default: its tag in the archive)")
	f.BoolVar(&o.naming.KeepsHost, "keep-host", false, "with --unsigned: keep the registry in each name, as in docker.io/library/nginx")
	return c
}

// importBundle imports a signed bundle. It first sends the bundle without blobs as a dry run, so that the
// node can refuse the bundle before any blob is transferred, or list the blobs that it needs.
func (o *importOptions) importBundle(c *cobra.Command, archive *archiveInput) error {
	b, err := bundle.Read(archive, nil) // the node decides whether it trusts the key
	if err != nil {
		return err
	}
	result, err := o.sendBundle(c.Context(), b, admin.ImportOptions{DryRun: true, AllowOlder: o.AllowOlder}, func(w bundle.Writer) error {
		return cmp.Or(b.WriteHead(w), w.Finish())
	})
	if err == nil && !o.DryRun {
		result, err = o.sendNeededBlobs(c.Context(), b, archive, result)
	}
	if err != nil {
		return err
	}
	err = cli.PrintResult(c, o.asJSON, result, func(out io.Writer, r admin.BundleImport) error { return printImport(out, r, o.DryRun) })
	return cmp.Or(err, checkImportComplete(result))
}

func (o *importOptions) sendNeededBlobs(ctx context.Context, b *bundle.Bundle, archive *archiveInput, plan admin.BundleImport) (admin.BundleImport, error) {
	isNeeded := make(map[digest.Digest]bool, len(plan.Blobs))
	for _, d := range plan.Blobs {
		isNeeded[d] = true
	}
	skips := func(d digest.Digest) bool { return !isNeeded[d] }
	if plan.LacksBytes > 0 && !archive.isStream { // the node must not delete old images for a damaged bundle
		if err := verifyBlobs(b, archive, skips, plan.Bytes); err != nil {
			return admin.BundleImport{}, fmt.Errorf("%w; nothing was changed", err)
		}
	}
	progress := newBlobProgress("imported", plan.Bytes)
	defer progress.bar.End()
	result, err := o.sendBundle(ctx, b, o.ImportOptions, func(w bundle.Writer) error {
		return copyBundle(ctx, w, b, archive, skips, progress)
	})
	var refusal *client.Error
	switch {
	case errors.Is(err, bundle.ErrDamaged), errors.Is(err, bundle.ErrTruncated):
		return result, fmt.Errorf("%w; no tag was changed, and an intact copy resumes the import", err)
	case errors.As(err, &refusal) && refusal.Code == "DIGEST_INVALID": // a delta that yields no blob; the node's message has the advice
		return result, err
	case err != nil:
		return result, fmt.Errorf("%w; repeating the command resumes the import", err)
	}
	return result, nil
}

// sendBundle sends an import request whose body is the tar stream that the write callback produces.
func (o *importOptions) sendBundle(ctx context.Context, b *bundle.Bundle, opts admin.ImportOptions, write func(bundle.Writer) error) (admin.BundleImport, error) {
	body, pipe := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		pipe.CloseWithError(write(bundle.NewTarWriter(pipe, b.Created)))
	}()
	result, err := o.Client().ImportBundle(ctx, body, opts)
	body.Close()
	select {
	case <-done:
	case <-ctx.Done(): // a read of standard input cannot be interrupted, and the process is about to end
	}
	return result, err
}

func printImport(out io.Writer, r admin.BundleImport, isDryRun bool) error {
	would, verb := "", "imported"
	if isDryRun {
		would, verb = "would be ", "would import"
	}
	for _, name := range r.Switched {
		fmt.Fprintf(out, "%sset: %s\n", would, cli.QuoteIfUnprintable(name))
	}
	for _, name := range r.Removed {
		fmt.Fprintf(out, "%sremoved: %s\n", would, cli.QuoteIfUnprintable(name))
	}
	for _, name := range r.Blocked {
		fmt.Fprintf(out, "blocked: %s\n", cli.QuoteIfUnprintable(name))
	}
	for _, tag := range r.Incomplete {
		fmt.Fprintf(out, "not set: %s\n", cli.QuoteIfUnprintable(tag.Name+": "+tag.Reason))
	}
	for _, d := range r.Missing[:min(len(r.Missing), maxListedBlobs)] {
		fmt.Fprintln(out, "missing:", cli.QuoteIfUnprintable(d.String()))
	}
	if more := len(r.Missing) - maxListedBlobs; more > 0 {
		fmt.Fprintf(out, "missing: %d more; see --json\n", more)
	}
	if r.LacksBytes > 0 {
		fmt.Fprintf(out, "The node needs %s more disk space; the import would delete old images, and fail if that is not enough.\n", cli.FormatSize(r.LacksBytes))
	}
	if r.Older && len(r.Blobs) > 0 {
		fmt.Fprintln(out, "The bundle is older than the site's desired tags, so it changes no tag, and only supplies missing blobs.")
	}
	_, err := fmt.Fprintf(out, "%s %s (%s); %s set, %d removed\n", verb, cli.Pluralize(len(r.Blobs), "blob"), cli.FormatSize(r.Bytes), cli.Pluralize(len(r.Switched), "tag"), len(r.Removed))
	return err
}

// checkImportComplete returns an error if the import did not apply the bundle's whole tag list, because the
// bundle is outdated or on hold, or because some images are incomplete.
func checkImportComplete(r admin.BundleImport) error {
	switch {
	case r.Older && len(r.Blobs)+len(r.Switched) == 0:
		return errors.New("the bundle is outdated: the site already has newer desired tags; to roll them back, add --allow-older")
	case r.Held != "":
		return fmt.Errorf("the bundle is held: %s; if that is intended, add --allow-older", cli.QuoteIfUnprintable(r.Held))
	case len(r.Missing) > 0:
		return fmt.Errorf("the site is missing %s that the bundle omits, so %s did not switch: import the earlier bundle, or export one with --have and a new inventory",
			cli.Pluralize(len(r.Missing), "blob"), cli.Pluralize(len(r.Incomplete), "tag"))
	case len(r.Incomplete) > 0:
		return fmt.Errorf("%s did not switch", cli.Pluralize(len(r.Incomplete), "tag"))
	}
	return nil
}
