package chartcmd

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"runtime"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

const (
	checkTag     = "latest"
	checkTimeout = 4 * time.Minute // less than the five minutes that helm test waits
)

var errLoginRequired = errors.New("the mesh requires a login")

// checkPushOptions holds the flags of chart check-push.
type checkPushOptions struct {
	cli.Remote
	user, passwordFile string
}

func checkPushCommand() *cobra.Command {
	var o checkPushOptions
	c := &cobra.Command{
		Use:   "check-push REPOSITORY",
		Short: "Push an image of this program, and pull it again",
		Long: `Push an image that contains this program as REPOSITORY:latest, pull it, and compare the
bytes. The push uses the mesh's secret. The registry API does not accept that, so the
pull is anonymous or uses --username. It is skipped if it needs a login and has none.`,
		Args: cli.OneArgument("repository"),
		RunE: func(c *cobra.Command, args []string) error {
			if c.Flags().Changed("username") != c.Flags().Changed("password-file") {
				return cli.NewUsageError(errors.New("--username and --password-file must be given together"))
			}
			ctx, cancel := context.WithTimeout(c.Context(), checkTimeout)
			defer cancel()
			return o.run(ctx, c.OutOrStdout(), args[0])
		},
	}
	o.AddFlags(c)
	c.Flags().StringVar(&o.user, "username", "", "account for the pull")
	cli.AddFlagAlias(c.Flags(), "user", "username")
	c.Flags().StringVar(&o.passwordFile, "password-file", "", "file with the password of --username")
	return c
}

func (o *checkPushOptions) run(ctx context.Context, out io.Writer, repo string) error {
	manifest, blobs, err := buildOwnImage()
	if err != nil {
		return fmt.Errorf("build the image: %w", err)
	}
	if err := o.pushImage(ctx, repo, manifest, blobs); err != nil {
		return fmt.Errorf("push %s: %w", repo, err)
	}
	fmt.Fprintf(out, "pushed %s:%s\n", repo, checkTag)

	err = o.verifyPull(ctx, repo+"/manifests/"+checkTag, digest.FromBytes(manifest))
	if errors.Is(err, errLoginRequired) && o.user == "" {
		_, err = fmt.Fprintf(out, "skipped the pull: %v, and no account was given\n", err)
		return err
	}
	for d := range blobs {
		if err == nil {
			err = o.verifyPull(ctx, repo+"/blobs/"+d.String(), d)
		}
	}
	if err != nil {
		return fmt.Errorf("pull %s: %w", repo, err)
	}
	_, err = fmt.Fprintf(out, "pulled %s:%s\n", repo, checkTag)
	return err
}

func (o *checkPushOptions) pushImage(ctx context.Context, repo string, manifest []byte, blobs map[digest.Digest][]byte) error {
	for d, blob := range blobs {
		if err := o.Client().RestoreBlob(ctx, repo, d, bytes.NewReader(blob)); err != nil {
			return err
		}
	}
	return o.Client().RestoreManifest(ctx, repo, client.RestoredManifest{
		Digest: digest.FromBytes(manifest), MediaType: v1.MediaTypeImageManifest, Body: manifest, Tag: checkTag, Overwrite: true,
	})
}

// verifyPull downloads a path below /v2/, and compares its digest.
func (o *checkPushOptions) verifyPull(ctx context.Context, path string, want digest.Digest) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, strings.TrimSuffix(cli.WithScheme(o.Server), "/")+"/v2/"+path, nil)
	if err != nil {
		return err
	}
	req.Header.Set("Accept", v1.MediaTypeImageManifest+", */*")
	if o.user != "" {
		password, err := os.ReadFile(o.passwordFile)
		if err := errors.Join(err, o.CheckPasswordTransport(req.URL)); err != nil {
			return err
		}
		req.SetBasicAuth(o.user, strings.TrimSpace(string(password)))
	}
	resp, err := o.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusUnauthorized && o.user == "":
		return errLoginRequired
	case resp.StatusCode != http.StatusOK:
		reason, _ := io.ReadAll(io.LimitReader(resp.Body, 500))
		return fmt.Errorf("%s: %s", resp.Status, cli.QuoteIfUnprintable(strings.TrimSpace(string(reason))))
	}
	got, err := digest.FromReader(resp.Body)
	if err == nil && got != want {
		err = fmt.Errorf("%s has the digest %s instead of %s", path, got, want)
	}
	return err
}

// buildOwnImage returns an image that runs this program. It has no timestamps, so repeated checks
// store nothing new.
func buildOwnImage() (manifest []byte, blobs map[digest.Digest][]byte, err error) {
	layer, err := packOwnExecutable()
	if err != nil {
		return nil, nil, err
	}
	layerDigest := digest.FromBytes(layer)
	config, err := json.Marshal(v1.Image{
		Platform: v1.Platform{OS: runtime.GOOS, Architecture: runtime.GOARCH},
		Config:   v1.ImageConfig{Entrypoint: []string{"/flotilla"}, Cmd: []string{"version"}, User: "65532:65532"},
		RootFS:   v1.RootFS{Type: "layers", DiffIDs: []digest.Digest{layerDigest}},
	})
	if err != nil {
		return nil, nil, err
	}
	configDigest := digest.FromBytes(config)
	manifest, err = json.Marshal(v1.Manifest{
		Versioned: specs.Versioned{SchemaVersion: 2},
		MediaType: v1.MediaTypeImageManifest,
		Config:    v1.Descriptor{MediaType: v1.MediaTypeImageConfig, Digest: configDigest, Size: int64(len(config))},
		Layers:    []v1.Descriptor{{MediaType: v1.MediaTypeImageLayer, Digest: layerDigest, Size: int64(len(layer))}},
	})
	return manifest, map[digest.Digest][]byte{layerDigest: layer, configDigest: config}, err
}

// packOwnExecutable returns an uncompressed layer with this program as /flotilla.
func packOwnExecutable() ([]byte, error) {
	f, err := openOwnExecutable()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	layer := bytes.NewBuffer(make([]byte, 0, info.Size()+4096)) // with room for tar's blocks, so that it is never copied
	entries := tar.NewWriter(layer)
	if err := entries.WriteHeader(&tar.Header{Name: "flotilla", Mode: 0o755, Size: info.Size()}); err != nil {
		return nil, err
	}
	_, err = io.Copy(entries, f)
	err = errors.Join(err, entries.Close())
	return layer.Bytes(), err
}
