package archivecmd

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/imagearchive"
)

// unsignedImport is the output of bundle import --unsigned.
type unsignedImport struct {
	Images []imagearchive.Image `json:"images"`
	imagearchive.Pushed
	// NewDigests says that the archive had no manifests, so the digests differ from any registry's.
	NewDigests bool `json:"newDigests,omitempty"`
}

// importUnsigned pushes the images of an archive. A dry run verifies the archive, and needs no node.
func (o *importOptions) importUnsigned(c *cobra.Command, archive bundle.Archive) error {
	contents, err := imagearchive.Read(c.Context(), archive, o.naming)
	if err != nil {
		return cmp.Or(bundle.RefuseSkopeoFolder(archive), err)
	}
	blobs := contents.Blobs()
	result := unsignedImport{Images: contents.Images, NewDigests: contents.HasNewDigests}
	progress := newBlobProgress("read", bundle.SumSizes(blobs))
	if o.DryRun {
		result.Pushed, err = imagearchive.Pushed{Blobs: len(blobs), Bytes: bundle.SumSizes(blobs)}, contents.Verify(progress)
	} else {
		result.Pushed, err = contents.Push(c.Context(), o.Client().Pusher(), progress)
	}
	progress.bar.End()
	for _, image := range contents.Images { // also after a failure, since a repeated import finds the tags moved
		warnOfExternalLayers(c, image.Name(), image.ListExternalLayers())
		if image.Warning != "" {
			cli.Warnf(c, "%s", image.Warning)
		}
	}
	if err != nil {
		return err
	}
	return cli.PrintResult(c, o.asJSON, result, func(out io.Writer, r unsignedImport) error { return printUnsignedImport(out, r, o.DryRun) })
}

func printUnsignedImport(out io.Writer, r unsignedImport, isDryRun bool) error {
	pushed, uploaded := "pushed", "uploaded"
	if isDryRun {
		pushed, uploaded = "would be pushed", "would upload at most"
	}
	for _, image := range r.Images {
		line := image.Name()
		if image.Tag != "" {
			line += " " + cli.ShortDigest(image.Digest)
		}
		if image.IsTagKept {
			line += ", only by digest"
		}
		if len(image.Omitted) > 0 {
			line += ", without " + strings.Join(image.Omitted, ", ")
		}
		fmt.Fprintf(out, "%s: %s\n", pushed, line)
	}
	if r.NewDigests {
		fmt.Fprintln(out, "This format of docker save has no manifests, so the digests differ from those in a registry.")
	}
	_, err := fmt.Fprintf(out, "%s %s (%s)\n", uploaded, cli.Pluralize(r.Blobs, "blob"), cli.FormatSize(r.Bytes))
	return err
}
