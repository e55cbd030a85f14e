package imagecmd

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/frame"
)

// InspectCommand builds the command "inspect".
func InspectCommand() *cobra.Command {
	var r cli.Remote
	var asJSON bool
	var platform, download string
	c := &cobra.Command{
		Use:   "inspect IMAGE",
		Short: "Show what an image is, how it was built, and what is attached to it",
		Long: `Show the kind, size and pull command of an image or another artifact; its platforms,
build date, entrypoint, labels and layer commands; and the signatures, SBOMs and
attestations that are attached to it. cosign's signatures and attestations are verified
with the keys in the section "signers" of the configuration.

The command shows what the mesh has, and asks no upstream. If a config does not arrive
from another node within two seconds, a warning says so and the rest is shown.`,
		Example: `  flotilla inspect team/app:1.4
  flotilla inspect team/app:1.4 --platform linux/arm64
  flotilla inspect team/app:1.4 --download sha256:9c56cc51b374 > sbom.json`,
		Args: cli.OneArgument("image"),
		RunE: func(c *cobra.Command, args []string) error {
			if download != "" && asJSON {
				return cli.NewUsageError(errors.New("--download writes the file itself, so it cannot be combined with --json"))
			}
			if download != "" && !frame.DigestPrefix.MatchString(download) {
				return cli.NewUsageError(fmt.Errorf("--download needs a digest that flotilla inspect prints, not %.160q", download))
			}
			i, err := frame.ParseImage(c.Context(), &r, args[0], frame.ToRead)
			if err == nil {
				i, err = frame.ExpandShortDigest(c.Context(), &r, i)
			}
			if err != nil {
				return err
			}
			details, err := r.Client().Inspect(c.Context(), i.Repo, i.Ref.String(), platform)
			switch {
			case client.StatusCode(err) == http.StatusNotFound && frame.IsUpstreamName(c.Context(), &r, i.Repo):
				return fmt.Errorf("%w; inspect asks no upstream, so pull a mirrored image first", frame.ExplainMissingTag(c.Context(), &r, err, i))
			case client.StatusCode(err) == http.StatusNotFound && canUndeleteTag(c.Context(), &r, i):
				return fmt.Errorf("the tag is deleted; restore it with %s", cli.FormatCommand(c, "undelete "+i.String()))
			case err != nil:
				return frame.ExplainMissingTag(c.Context(), &r, err, i)
			case download != "":
				return downloadFile(c.Context(), &r, c.OutOrStdout(), details, download)
			case asJSON:
				return cli.PrintJSON(c.OutOrStdout(), details)
			}
			for _, warning := range details.Warnings {
				fmt.Fprintln(c.ErrOrStderr(), "warning:", inspect.Escape(warning, ""))
			}
			return printImageDetails(c.OutOrStdout(), details)
		},
	}
	r.AddFlags(c)
	cli.AddJSONFlag(c, &asJSON)
	c.Flags().StringVar(&platform, "platform", "", "the platform to show, such as linux/arm64 or windows/amd64:10.0.20348 (default linux/amd64, or the first)")
	c.Flags().StringVar(&download, "download", "", "write the attachment or file with this digest to standard output")
	return c
}

// findFileByDigestPrefix returns the file or attachment in details whose digest starts with prefix, and the
// manifest that it belongs to.
func findFileByDigestPrefix(details admin.ImageDetails, prefix string) (manifest, file digest.Digest, err error) {
	wanted := frame.ImageName{}
	found := map[digest.Digest]bool{}
	wanted.Ref.Digest = digest.Digest(prefix)
	consider := func(parent, d digest.Digest) {
		if wanted.MatchesDigest(d) {
			manifest = parent
			file = d
			found[d] = true
		}
	}
	for _, f := range details.Files {
		consider(details.Selected, f.Digest)
	}
	for _, a := range details.Attachments {
		consider(a.Digest, a.Digest)
		for _, f := range a.Files {
			consider(a.Digest, f.Digest)
		}
	}
	switch len(found) {
	case 0:
		return "", "", fmt.Errorf("the image has no attachment or file %s; flotilla inspect lists them", prefix)
	case 1:
		return manifest, file, file.Validate()
	}
	return "", "", cli.NewUsageError(fmt.Errorf("several digests begin with %s; give more digits", prefix))
}

// downloadFile writes a file of the image to out, and verifies the file's digest. If out is a terminal,
// control characters are escaped.
func downloadFile(ctx context.Context, r *cli.Remote, out io.Writer, details admin.ImageDetails, prefix string) error {
	manifest, file, err := findFileByDigestPrefix(details, prefix)
	if err != nil {
		return err
	}
	body, err := r.Client().OpenFile(ctx, details.Repository, manifest, file)
	if err != nil {
		return err
	}
	defer body.Close()
	verifier := file.Verifier()
	if f, ok := out.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		err = copyEscaped(out, io.TeeReader(body, verifier))
	} else {
		_, err = io.Copy(out, io.TeeReader(body, verifier))
	}
	if err == nil && !verifier.Verified() {
		err = fmt.Errorf("the content that arrived does not have the digest %s", file)
	}
	return err
}

// copyEscaped copies text, and escapes what a terminal would interpret, apart from line ends and tabs.
func copyEscaped(out io.Writer, in io.Reader) error {
	runes := bufio.NewScanner(in)
	w := bufio.NewWriter(out)
	for runes.Split(bufio.ScanRunes); runes.Scan(); {
		if _, err := w.WriteString(inspect.Escape(runes.Text(), "\n\t")); err != nil {
			return err
		}
	}
	return errors.Join(runes.Err(), w.Flush())
}
