package archivecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// bundleSummary is the output of bundle export and bundle inspect.
type bundleSummary struct {
	Scope        bundle.Scope     `json:"scope"`
	Created      time.Time        `json:"created"`
	Centre       string           `json:"centre"`
	Index        uint64           `json:"index"`
	KeyID        string           `json:"keyID,omitempty"` // empty in a dry run
	Images       []sitelist.Image `json:"images"`
	Manifests    int              `json:"manifests"`
	Blobs        int              `json:"blobs"`
	Bytes        int64            `json:"bytes"`
	AssumedBlobs int              `json:"assumedBlobs"` // needed by the images, and expected at the site
	AssumedBytes int64            `json:"assumedBytes"`
	Omissions    []string         `json:"omissions,omitempty"` // what the export was asked for and the mesh did not have
	Deltas       []bundle.Delta   `json:"deltas,omitempty"`    // Blobs and Bytes count their files
}

func summarizeBundle(ctx context.Context, b *bundle.Bundle) (bundleSummary, error) {
	assumed, err := b.AssumedBlobs(ctx)
	return bundleSummary{
		Scope: b.Scope, Created: b.Created, Centre: b.List.Centre, Index: b.List.Index, KeyID: b.Key.ID(), Images: b.List.Images,
		Manifests: len(b.Manifests), Blobs: len(b.Blobs), Bytes: bundle.SumSizes(b.Blobs), AssumedBlobs: len(assumed), AssumedBytes: bundle.SumSizes(assumed),
		Omissions: b.Omissions, Deltas: b.Deltas,
	}, err
}

// describe returns a phrase such as "2 tags and 3 blobs (1.5 MiB)".
func (s bundleSummary) describe() string {
	text := fmt.Sprintf("%s and %s (%s)", cli.Pluralize(len(s.Images), "tag"), cli.Pluralize(s.Blobs, "blob"), cli.FormatSize(s.Bytes))
	if len(s.Deltas) > 0 {
		var targetBytes int64
		for _, delta := range s.Deltas {
			targetBytes += delta.Target.Size
		}
		text += fmt.Sprintf(", including %s in place of %s of layers", cli.Pluralize(len(s.Deltas), "delta"), cli.FormatSize(targetBytes))
	}
	if s.AssumedBlobs > 0 {
		text += fmt.Sprintf("; the site must have %s (%s) already", cli.Pluralize(s.AssumedBlobs, "other blob"), cli.FormatSize(s.AssumedBytes))
	}
	return text
}

func (s bundleSummary) printImages(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "IMAGE\tDIGEST\tPLATFORMS")
	for _, image := range s.Images {
		platforms := "all"
		if len(image.Platforms) > 0 {
			platforms = strings.Join(image.Platforms, ", ")
		}
		fmt.Fprintf(w, "%s\t%s\t%s\n", image.Name(), cli.ShortDigest(image.Digest), platforms)
	}
	return w.Flush()
}

func bundleInspectCommand() *cobra.Command {
	var keyText string
	var asJSON bool
	c := &cobra.Command{
		Use:   "inspect FOLDER | FILE | -",
		Short: "Verify a bundle and list its tags; needs no node",
		Long: `Verify every byte of a bundle against its signature, and list its tags. This needs no node.
Without --key it proves that the bundle is intact, but not who made it.`,
		Args: cli.OneArgument("bundle"),
		RunE: func(c *cobra.Command, args []string) error {
			checkKey, err := newKeyCheck(keyText, c.Flags().Changed("key"))
			if err != nil {
				return err
			}
			in, err := openArchiveInput(c, args[0], false)
			if err != nil {
				return err
			}
			defer in.close()
			summary, err := verifyBundle(c.Context(), in, checkKey)
			err = in.explainUnsigned(err)
			if errors.Is(err, bundle.ErrUnsigned) {
				return fmt.Errorf("%s: %w; to check a docker save file or a plain OCI layout, use bundle import --unsigned --dry-run", in.name, err)
			} else if err != nil {
				return in.annotateError(err)
			}
			return cli.PrintResult(c, asJSON, summary, func(out io.Writer, s bundleSummary) error { return printInspection(out, s, checkKey != nil) })
		},
	}
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&keyText, "key", "", "public key that must have signed the bundle, from flotilla bundle key")
	return c
}

// newKeyCheck returns a function that checks that a bundle's signing key is the key given with --key, or nil
// if the flag was not given. An empty value, such as from an unset shell variable, is an error.
func newKeyCheck(text string, isGiven bool) (func(bundle.PublicKey) error, error) {
	if !isGiven {
		return nil, nil
	}
	want, err := bundle.ParsePublicKey(strings.TrimSpace(text))
	if err != nil {
		return nil, cli.NewUsageError(fmt.Errorf("--key: %w", err))
	}
	return func(key bundle.PublicKey) error {
		if key != want {
			return fmt.Errorf("the bundle is signed with the key %s, and --key is %s", key.ID(), want.ID())
		}
		return nil
	}, nil
}

func verifyBundle(ctx context.Context, archive bundle.Archive, checkKey func(bundle.PublicKey) error) (bundleSummary, error) {
	b, err := bundle.Read(archive, checkKey)
	if err != nil {
		return bundleSummary{}, err
	}
	if err := verifyBlobs(b, archive, nil, bundle.SumSizes(b.Blobs)); err != nil {
		return bundleSummary{}, err
	}
	return summarizeBundle(ctx, b)
}

// verifyBlobs reads and verifies b's blobs from the rest of archive, and shows a progress bar. It omits the
// blobs for which skips returns true. skips may be nil.
func verifyBlobs(b *bundle.Bundle, archive bundle.Archive, skips func(digest.Digest) bool, totalBytes int64) error {
	progress := newBlobProgress("verified", totalBytes)
	defer progress.bar.End()
	return b.ReadBlobs(archive, bundle.BlobHandler{Skips: skips, Use: func(_ bundle.File, content io.Reader) error {
		_, err := io.Copy(io.Discard, progress.Track(content))
		return err
	}})
}

func printInspection(out io.Writer, s bundleSummary, isKeyChecked bool) error {
	target := "the site " + s.Scope.Site
	signer := "; add --key to verify the signer"
	if repos := s.Scope.Repos; s.Scope.List != "" && len(repos) > 0 {
		target = strings.Join(append(slices.Clip(repos[:len(repos)-1]), "the image list "+cli.QuoteIfUnprintable(s.Scope.List)), ", ")
	} else if s.Scope.Site == "" {
		target = strings.Join(s.Scope.Repos, ", ")
	}
	if isKeyChecked {
		signer = ", which matches --key"
	}
	fmt.Fprintf(out, "The bundle is intact, and contains %s.\n", s.describe())
	fmt.Fprintf(out, "It was exported for %s at %s UTC, from revision %d of the centre %s.\n", target, s.Created.UTC().Format(time.DateTime), s.Index, s.Centre)
	fmt.Fprintf(out, "It is signed with the key %s%s.\n\n", s.KeyID, signer)
	return s.printImages(out)
}
