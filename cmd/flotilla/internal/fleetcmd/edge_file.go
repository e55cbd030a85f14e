package fleetcmd

import (
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/setup"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// siteFile is the machine file that --file asks for. A site reaches the centre as the command does.
type siteFile struct {
	path      string
	name      string // of the site, or of the reusable token
	centre    string // URL, without an account
	authority string // PEM; "" for the system's
}

// prepare makes all checks before the token exists, because the centre shows it only once.
func (f *siteFile) prepare(c *cobra.Command, r *cli.Remote) error {
	if r.NeedsTLSProbe || r.Insecure {
		return cli.NewUsageError(errors.New("set --server to the URL at which sites reach the centre, add --ca for a private CA, and omit --insecure-tls"))
	}
	server, err := url.Parse(cli.WithScheme(r.Server))
	if err != nil {
		return cli.NewUsageError(errors.New("--server is not a URL"))
	}
	f.centre = server.Scheme + "://" + strings.ToLower(server.Host) + strings.TrimSuffix(server.EscapedPath(), "/")
	if oci.IsLoopbackHost(server.Hostname()) {
		cli.Warnf(c, "only a site on this machine reaches the centre at %s", f.centre)
	}

	if r.CA != "" {
		authority, err := textfile.ReadCertificates(r.CA)
		if err != nil {
			return err
		}
		f.authority = string(authority)
	}

	old, err := setup.ReadMachineFile(f.path)
	if !errors.Is(err, fs.ErrNotExist) && old.Mesh != f.centre {
		return fmt.Errorf("%s exists, and is not the file of a site of %s: choose another name", f.path, f.centre)
	}
	if err == nil && old.Enrols != f.name {
		return fmt.Errorf("%s is the file of %q: choose another name", f.path, old.Enrols)
	}

	probe, err := os.CreateTemp(filepath.Dir(f.path), ".probe-")
	if err != nil {
		return err
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}

// save writes the file. If that fails, it prints the token, which would otherwise be lost.
func (f *siteFile) save(c *cobra.Command, asJSON bool, token admin.EnrolmentToken) error {
	if err := setup.NewSiteFile(f.centre, f.authority, f.name, token.Token, time.Now()).Save(f.path); err != nil {
		return errors.Join(fmt.Errorf("--file: %w", err), printToken(c, asJSON, token))
	}

	text := fmt.Sprintf("Wrote %s, whose enrolment token expires at %s. Copy it to the site, and run there as root:\n  flotilla install --start %s",
		f.path, cli.FormatTimestamp(token.Expires), cli.QuoteForShell(filepath.Base(f.path)))
	if f.authority == "" && strings.HasPrefix(f.centre, "https:") {
		text += "\nThe file has no CA certificate, because --ca was not given: the site's system must trust the centre's certificate."
	}
	if err := cli.PrintChangeResult(c, asJSON, token, text); err != nil {
		return err
	}
	return cli.WarnAndCheckPropagation(c, token.Warnings, token.Everywhere)
}
