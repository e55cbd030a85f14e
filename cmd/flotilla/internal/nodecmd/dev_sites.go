package nodecmd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/node"
)

const (
	// DevSitePortOffset puts the first site above the port of the ninth node.
	DevSitePortOffset = 100
	devAdmin          = "admin"
	DevEnrolTimeout   = time.Minute // how long dev waits for the sites to report
)

func devSiteName(i int) string { return fmt.Sprintf("shop-%d", i+1) }

// centreURL returns the URL at which this machine reaches the first node, also while that is not running.
func (d devMesh) centreURL() string {
	host := d.host
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	return "http://" + net.JoinHostPort(host, strconv.Itoa(d.firstPort))
}

// centreClient returns a client of the first node with full rights. Its requests stay on this machine.
func (d devMesh) centreClient() *client.Client {
	r := cli.Remote{Server: d.centreURL(), SecretFile: d.secretFile()}
	config := r.ClientConfig()
	config.AllowPlaintext = true
	return client.New(config)
}

func (d devMesh) passwordFile() string { return filepath.Join(d.data, devAdmin+".password") }

// tokenFile is inside the site's data directory, so that a site whose directory was deleted gets a new token.
func (d devMesh) tokenFile(site string) string { return filepath.Join(d.data, site, "token") }

// isMissing reports whether a file certainly does not exist. Other errors are left to the code that reads it.
func isMissing(file string) bool {
	_, err := os.Stat(file)
	return errors.Is(err, fs.ErrNotExist)
}

// siteConfig returns the configuration of site i, a mesh of one node with its own secret.
func (d devMesh) siteConfig(i int) node.Config {
	cfg := d.baseConfig(devSiteName(i), DevSitePortOffset+DevPortStep*i)
	cfg.EdgeOf = d.centreURL()
	cfg.EdgeTokenFile = d.tokenFile(cfg.Name)
	cfg.Deltas = "always" // by default, a link as fast as loopback gets whole layers
	return cfg
}

// addAdministrator gives the mesh the account without which it serves no sites, unless it has accounts from an
// earlier run. A new mesh also gets a policy that keeps pulls open; an existing policy is the user's own.
func (d devMesh) addAdministrator(ctx context.Context, centre *client.Client, isNewMesh bool) error {
	existing, err := centre.Accounts(ctx)
	if err != nil || len(existing.Accounts) > 0 {
		return err
	}
	if isNewMesh {
		if _, err := centre.ApplyPolicy(ctx, []byte(`anonymous: {pull: ["**"]}`), false); err != nil {
			return err
		}
	}
	password := rand.Text()
	if err := durable.WriteFile(d.passwordFile(), []byte(password+"\n")); err != nil {
		return err
	}
	_, err = centre.AddAccount(ctx, admin.NewAccount{Name: devAdmin, Kind: admin.UserAccount, Password: password, Admin: true})
	return err
}

// registerSites adds the sites that have no token from an earlier run to the centre, and returns their names.
func (d devMesh) registerSites(ctx context.Context, centre *client.Client) (added []string, _ error) {
	for i := range d.sites {
		name := devSiteName(i)
		if !isMissing(d.tokenFile(name)) {
			continue
		}
		if err := d.issueToken(ctx, centre, name); err != nil {
			return nil, fmt.Errorf("adding the site %s: %w", name, err)
		}
		added = append(added, name)
	}
	return added, nil
}

func (d devMesh) issueToken(ctx context.Context, centre *client.Client, name string) error {
	token, err := centre.AddSite(ctx, admin.NewSite{Name: name, SiteEdit: admin.SiteEdit{Allow: []string{"**"}}})
	if client.StatusCode(err) == http.StatusConflict {
		token, err = centre.AddSite(ctx, admin.NewSite{Name: name, Replace: true})
	}
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(d.tokenFile(name)), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(d.tokenFile(name), []byte(token.Token+"\n"))
}

// awaitFirstReports returns when the centre has heard from each of the sites, so that the first command of
// the user finds them enrolled.
func awaitFirstReports(ctx context.Context, centre *client.Client, sites []string) error {
	ctx, cancel := context.WithTimeout(ctx, DevEnrolTimeout)
	defer cancel()
	for _, name := range sites {
		for {
			site, err := centre.Site(ctx, name)
			if err != nil {
				return fmt.Errorf("waiting for %s to enrol: %w", name, err)
			}
			if !site.Reported.IsZero() {
				break
			}
			if !backoff.Sleep(ctx, 100*time.Millisecond) {
				return fmt.Errorf("%s has not reported to the centre within %s; its state is %s", name, DevEnrolTimeout, site.State)
			}
		}
	}
	return nil
}
