package archivecmd

import (
	"bufio"
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/internal/textfile"
	"github.com/flotilla-registry/flotilla/node"
)

// minMaxFile keeps a mistyped --max-file from creating millions of parts.
const minMaxFile = 1 << 20

// exportOptions holds the flags of bundle export.
type exportOptions struct {
	cli.Remote
	scope               bundle.Scope
	images              cli.ImagesFlag
	have, attachments   []string
	keyFile, maxFile    string
	dryRun, asJSON      bool
	isStrict, hasDeltas bool

	key          ed25519.PrivateKey // from keyFile; nil if the node signs
	maxFileBytes int64
	byDigest     []string   // the values of --repo that are not patterns
	deltaFormats [][]string // those of each inventory in have
}

func bundleExportCommand() *cobra.Command {
	var o exportOptions
	c := &cobra.Command{
		Use:   "export FOLDER | FILE.tar | FILE.tar.gz | -",
		Short: "Write a signed bundle for a site, for patterns, or for a file of image names",
		Long: `Write a signed bundle with the tags that are pinned for --site, or that match --repo and
--tag, and with their signatures and other referrers. A name that ends in .tar gives a tar
archive, - writes one to standard output, and any other name is a new folder. Images
without a tag are exported only if --repo NAME@DIGEST or the file of --images names them.

With --have, the bundle omits the blobs of an inventory or of an earlier bundle. It still
has the whole list of tags and all manifests, which a name that ends in .tar.gz compresses.
With --deltas too, changed layers are written as deltas from those blobs.`,
		Example: `  flotilla bundle export /media/usb/b1 --site ship-3
  flotilla bundle export b2.tgz --repo 'pos/**' --tag stable --have inventory.json`,
		Args: cli.OneArgument("folder or file"),
		RunE: func(c *cobra.Command, args []string) error {
			if err := o.checkFlags(c, args[0]); err != nil {
				return err
			}
			return o.export(c, args[0])
		},
	}
	o.AddFlags(c)
	cli.AddJSONFlag(c, &o.asJSON)
	f := c.Flags()
	f.StringVar(&o.scope.Site, "site", "", "export the tags that are pinned for this site")
	f.StringSliceVar(&o.scope.Repos, "repo", nil, "export the repositories that match this pattern, or NAME@DIGEST; repeatable")
	cli.MarkRepositoryFlag(c, "repo")
	o.images.AddFlags(c)
	cli.AddAttachmentsFlag(c, &o.attachments, "with --repo or --images")
	f.StringSliceVar(&o.scope.Tags, "tag", nil, "with --repo: export only tags that match this pattern; repeatable (default: all)")
	f.StringSliceVar(&o.scope.Platforms, "platform", nil, "with --repo or --images: export only this platform, such as linux/arm64; repeatable (default: all)")
	f.StringArrayVar(&o.have, "have", nil, "omit the blobs of this inventory or earlier bundle, because the site has them; repeatable")
	f.BoolVar(&o.hasDeltas, "deltas", false, "with --have: write changed layers as deltas")
	f.StringVar(&o.keyFile, "key-file", "", "sign with this Ed25519 private key in PEM, and not with the mesh's key")
	f.StringVar(&o.maxFile, "max-file", "", "in a folder: split larger blobs into parts of this size; 0 never splits (default: the limit of FAT32, just below 4GiB)")
	f.BoolVar(&o.dryRun, "dry-run", false, "list the tags and the size, and write nothing")
	f.BoolVar(&o.isStrict, "strict", true, "fail if a pattern or pin selects no tag, or a named image or platform is absent; =false exports the rest")
	return c
}

func isTarTarget(target string) bool {
	return target == standardStream || strings.EqualFold(filepath.Ext(target), ".tar") || isGzipTarget(target)
}

func isGzipTarget(target string) bool {
	return slices.Contains([]string{".gz", ".tgz"}, strings.ToLower(filepath.Ext(target)))
}

func (o *exportOptions) checkFlags(c *cobra.Command, target string) (err error) {
	var patterns []string
	for _, repo := range o.scope.Repos {
		if strings.Contains(repo, "@") {
			o.byDigest = append(o.byDigest, repo)
		} else {
			patterns = append(patterns, repo)
		}
	}
	o.scope.Repos = patterns
	hasNames := len(o.byDigest) > 0 || o.images.ListName() != ""
	switch extension := strings.ToLower(filepath.Ext(target)); {
	case (o.scope.Site == "") == (len(patterns) == 0 && !hasNames):
		return cli.NewUsageError(errors.New("give either --site or --repo or --images"))
	case hasNames && len(patterns) == 0 && len(o.scope.Tags) > 0:
		return cli.NewUsageError(errors.New("--tag needs a pattern in --repo"))
	case o.scope.Site != "" && len(o.attachments) > 0:
		return cli.NewUsageError(errors.New("--attachments needs --repo or --images; the pins of a site select its attachments"))
	case o.scope.Site != "" && len(o.scope.Tags)+len(o.scope.Platforms) > 0:
		return cli.NewUsageError(errors.New("--tag and --platform need --repo; the pins of a site select its tags and platforms"))
	case o.hasDeltas && len(o.have) == 0:
		return cli.NewUsageError(errors.New("--deltas needs --have, which names the blobs that deltas can start from"))
	case slices.Contains([]string{".zst", ".xz", ".bz2", ".zip"}, extension):
		return cli.NewUsageError(fmt.Errorf("%s: use a name that ends in .tar, or in .tar.gz for gzip", target))
	case o.maxFile != "" && isTarTarget(target):
		return cli.NewUsageError(errors.New("--max-file needs a folder, because a tar archive is one file"))
	case target == standardStream && !o.dryRun && term.IsTerminal(int(os.Stdout.Fd())):
		return cli.NewUsageError(errors.New("standard output is a terminal: redirect it to a file or a pipe"))
	}
	if err := o.scope.Check(); err != nil && (!hasNames || len(patterns) > 0) {
		return cli.NewUsageError(err)
	}
	o.maxFileBytes = bundle.MaxFAT32File
	if o.maxFile != "" {
		if o.maxFileBytes, err = node.ParseSize(o.maxFile); err != nil || (o.maxFileBytes != 0 && o.maxFileBytes < minMaxFile) {
			return cli.NewUsageError(fmt.Errorf("--max-file %q: must be a size of at least 1MiB, or 0", o.maxFile))
		}
	}
	if c.Flags().Changed("key-file") {
		o.key, err = readSigningKey(o.keyFile)
	}
	return err
}

func (o *exportOptions) export(c *cobra.Command, target string) (err error) {
	req := admin.BundleRequest{
		Site: o.scope.Site, Repos: o.scope.Repos, Tags: o.scope.Tags, Platforms: o.scope.Platforms, OmitBlobs: o.dryRun, ClientSigns: o.key != nil,
		Deltas: o.hasDeltas, Attachments: o.attachments, AllowIncomplete: !o.isStrict,
	}
	if req.List, req.Names, err = o.readNamedImages(c); err != nil {
		return err
	}
	if req.Have, err = o.readBlobsKnownAtSite(c); err != nil {
		return err
	}
	req.DeltaFormats = findCommonNames(o.deltaFormats)
	body, err := o.Client().ExportBundle(c.Context(), req)
	if err != nil {
		return err
	}
	defer body.Close()
	archive, err := bundle.OpenStream(body)
	if err != nil {
		return explainFailedExport(err)
	}
	b, err := bundle.Read(archive, nil)
	if err != nil {
		return explainFailedExport(err)
	}
	if err := bundle.CheckComplete(b.Omissions); err != nil && o.isStrict { // a node of 0.10.0 does not refuse that itself
		return err
	}
	cli.PrintWarnings(c, b.Omissions)
	external, err := b.FindExternalLayers(c.Context(), req.Have)
	if err != nil {
		return err
	}
	for _, image := range b.List.Images {
		warnOfExternalLayers(c, image.Name().String(), external[image.Name()])
	}
	if o.hasDeltas && len(b.Deltas) == 0 && len(b.Blobs) > 0 {
		cli.PrintWarnings(c, []string{"the bundle has no deltas: no layer gains from one, or the node's version cannot write them"})
	}
	if o.key != nil {
		b.Sign(o.key)
	}
	summary, err := summarizeBundle(c.Context(), b)
	if err != nil {
		return err
	}
	if o.dryRun {
		summary.KeyID = ""
		return cli.PrintResult(c, o.asJSON, summary, func(out io.Writer, s bundleSummary) error {
			fmt.Fprintf(out, "The bundle would contain %s.\n\n", s.describe())
			return s.printImages(out)
		})
	}
	if err := o.writeTarget(c, target, b, archive); err != nil {
		return explainFailedExport(err)
	}
	if target == standardStream {
		c.SetOut(c.ErrOrStderr())
		target = "the bundle"
	}
	return cli.PrintResult(c, o.asJSON, summary, func(out io.Writer, s bundleSummary) error {
		_, err := fmt.Fprintf(out, "%s contains %s\n", target, s.describe())
		return err
	})
}

func warnOfExternalLayers(c *cobra.Command, image string, layers []digest.Digest) {
	if len(layers) > 0 {
		cli.Warnf(c, "%s; %s", cli.DescribeExternalLayers(image, layers), cli.ExternalLayersRemedy)
	}
}

// readNamedImages returns the images of --images and of --repo NAME@DIGEST. Without a file, the list is named
// after its content, so that it replaces no other.
func (o *exportOptions) readNamedImages(c *cobra.Command) (list string, names admin.NameList, err error) {
	if names, err = o.images.ReadNames(c, &o.Remote); err != nil || len(o.byDigest) == 0 {
		return o.images.ListName(), names, err
	}
	more, err := o.ResolveNames(c, admin.NameList(strings.Join(o.byDigest, "\n")))
	return cmp.Or(o.images.ListName(), "digests-"+digest.FromString(string(more)).Encoded()[:12]), names + more, err
}

func explainFailedExport(err error) error {
	switch {
	case errors.Is(err, bundle.ErrTruncated), errors.Is(err, bundle.ErrDamaged):
		return fmt.Errorf("the node did not send the whole bundle; its log has the cause, and flotilla broken lists images with lost blobs: %w", err)
	case errors.Is(err, syscall.EFBIG):
		return fmt.Errorf("%w; on FAT32, export to a folder, where large blobs are split", err)
	}
	return err
}

// writeTarget writes the bundle b to target, and reads the bundle's blobs from the rest of archive. If it
// fails, it removes the partial file or folder.
func (o *exportOptions) writeTarget(c *cobra.Command, target string, b *bundle.Bundle, archive bundle.Archive) error {
	progress := newBlobProgress("exported", bundle.SumSizes(b.Blobs))
	defer progress.bar.End()
	copyTo := func(w bundle.Writer) error { return copyBundle(c.Context(), w, b, archive, nil, progress) }
	if target == standardStream {
		return copyTo(bundle.NewTarWriter(c.OutOrStdout(), b.Created))
	}
	if isTarTarget(target) {
		return createFileAtomically(target, func(f io.Writer) error {
			if !isGzipTarget(target) {
				return copyTo(bundle.NewTarWriter(f, b.Created))
			}
			buffered := bufio.NewWriterSize(f, 256<<10) // gzip writes a few hundred bytes at a time
			return cmp.Or(copyTo(bundle.NewGzipWriter(buffered, b.Created)), buffered.Flush())
		})
	}
	folder, err := bundle.CreateFolder(target, o.maxFileBytes)
	if err != nil {
		return err
	}
	if err := copyTo(folder); err != nil {
		return errors.Join(err, folder.Discard())
	}
	return nil
}

// copyBundle writes the head of b to w, and then copies and verifies the blobs from the rest of archive. It
// omits the blobs for which skips returns true. skips may be nil. If a blob fails, the error names its image.
func copyBundle(
	ctx context.Context, w bundle.Writer, b *bundle.Bundle, archive bundle.Archive, skips func(digest.Digest) bool, progress blobProgress,
) error {
	if err := b.WriteHead(w); err != nil {
		return err
	}
	isCopied := map[digest.Digest]bool{}
	use := func(blob bundle.File, content io.Reader) error {
		err := b.WriteBlob(w, blob, progress.Track(content))
		isCopied[blob.Digest] = err == nil
		return err
	}
	if err := b.ReadBlobs(archive, bundle.BlobHandler{Skips: skips, Use: use}); err != nil {
		isPending := func(blob bundle.File) bool { return !isCopied[blob.Digest] && (skips == nil || !skips(blob.Digest)) }
		if i := slices.IndexFunc(b.Blobs, isPending); i >= 0 && ctx.Err() == nil {
			return fmt.Errorf("%w, at a blob of %s", err, b.FindImageOf(ctx, b.SuppliedBlobs()[i].Digest))
		}
		return err
	}
	return w.Finish()
}

// createFileAtomically creates a new file that gets its name only when it is complete and durable.
func createFileAtomically(name string, write func(io.Writer) error) error {
	if _, err := os.Lstat(name); err == nil {
		return fmt.Errorf("%s already exists", name)
	}
	f, err := os.OpenFile(name+".partial", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return err
	}
	if err := durable.WriteAndRename(f, name, write); err != nil {
		return err
	}
	return durable.SyncFolder(filepath.Dir(name))
}

// readBlobsKnownAtSite returns the sorted digests of the blobs that the site already has, according to the
// inventories and bundles given with --have.
func (o *exportOptions) readBlobsKnownAtSite(c *cobra.Command) ([]digest.Digest, error) {
	have := map[digest.Digest]bool{}
	for _, path := range o.have {
		blobs, err := o.readInventoryOrBundle(c, path)
		if err != nil {
			return nil, fmt.Errorf("--have: %w", err)
		}
		for _, d := range blobs {
			have[d] = true
		}
	}
	if len(have) > admin.MaxInventoryBlobs {
		return nil, fmt.Errorf("--have names more than %d blobs: make the inventory with --repo", admin.MaxInventoryBlobs)
	}
	return slices.Sorted(maps.Keys(have)), nil
}

// findCommonNames returns the names that are in each of lists, and nil without lists.
func findCommonNames(lists [][]string) (common []string) {
	if len(lists) == 0 {
		return nil
	}
	for _, name := range lists[0] {
		if !slices.ContainsFunc(lists, func(list []string) bool { return !slices.Contains(list, name) }) {
			common = append(common, name)
		}
	}
	return common
}

// readInventoryOrBundle returns the digests of the blobs that the inventory at path lists. If path is a
// bundle, it returns the blobs that a site has after importing that bundle. An export for a site also records
// an inventory as its report.
func (o *exportOptions) readInventoryOrBundle(c *cobra.Command, path string) (blobs []digest.Digest, _ error) {
	if start, err := readAtMost(path, 64); err == nil && (len(start) == 0 || strings.HasPrefix(strings.TrimSpace(string(textfile.Normalize(start))), "{")) {
		inventory, err := readInventory(path)
		if err == nil && o.scope.Site != "" && !o.dryRun {
			if _, err := o.Client().RecordInventory(c.Context(), o.scope.Site, inventory); err != nil {
				cli.PrintWarnings(c, []string{fmt.Sprintf("%s was not recorded as the site's report: %v", path, err)})
			}
		}
		o.deltaFormats = append(o.deltaFormats, inventory.DeltaFormats)
		return inventory.Blobs, err
	}
	in, err := openArchiveInput(c, path, false)
	if err != nil {
		return nil, err
	}
	defer in.close()
	b, err := bundle.Read(in, nil)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", in.name, err)
	}
	assumed, err := b.AssumedBlobs(c.Context())
	for _, blob := range slices.Concat(b.SuppliedBlobs(), assumed) {
		blobs = append(blobs, blob.Digest)
	}
	return blobs, err
}
