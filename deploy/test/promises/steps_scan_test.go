//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const plantedVulnerability = "CVE-2099-0001"

// fakeTrivy takes the date of its database, the digest of the only vulnerable manifest, and the vulnerability.
const fakeTrivy = `#!/bin/sh
case "$*" in
version*) echo '{"Version":"0","VulnerabilityDB":{"UpdatedAt":"%s"}}'; exit ;;
*@%s*) found='{"VulnerabilityID":"%s","Severity":"HIGH","PkgName":"musl"}' ;;
esac
echo '{"SchemaVersion":2,"Results":[{"Packages":[{}],"Vulnerabilities":['$found']}]}'
`

// scanImages runs "flotilla scan" with a new database, in which only the last platform of the step's image is vulnerable.
func (w *world) scanImages(ctx context.Context, s step) error {
	m := w.nodeAt(s.at)
	scanner := fmt.Appendf(nil, fakeTrivy, time.Now().Format(time.RFC3339Nano), buildImage(s.image).lastPlatform().Digest, plantedVulnerability)
	err := errors.Join(
		os.WriteFile(filepath.Join(w.dir, "trivy"), scanner, 0o700),
		os.WriteFile(filepath.Join(w.dir, "scan.secret"), []byte(m.registry.password), 0o600),
	)
	if err != nil {
		return err
	}
	return w.runCommandWith(ctx, m, []string{"PATH=" + w.dir}, "scan --password-file scan.secret --username "+robotName)
}

// findVulnerable returns an error until the search names only the last platform of the step's image, and exactly the sites in
// at as serving it. With how=running, they must run it instead, and with how=anywhere no site is checked.
func (w *world) findVulnerable(ctx context.Context, s step) error {
	found, err := w.operator().Vulnerabilities(ctx, admin.VulnerabilityQuery{Search: plantedVulnerability, AllPlaces: true})
	if err != nil || len(found.Images) != 1 || found.Images[0].Digest != buildImage(s.image).lastPlatform().Digest {
		return cmp.Or(err, fmt.Errorf("the search says %+v", found))
	}
	sites := found.Images[0].Places.ServedAt
	if s.how == "running" {
		sites = found.Images[0].Places.RunsAt
	}
	if s.how != "anywhere" && strings.Join(sites.Names, ",") != s.at {
		return fmt.Errorf("the search says %q; unknown: %v", found.Images[0].Places, found.Unknown.Sites)
	}
	return nil
}
