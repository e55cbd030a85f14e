//go:build linux && amd64

package promises

import (
	"bufio"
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

const (
	plantedVulnerability = "CVE-2099-0001"
	plantedSource        = "openssl"
	scanCommand          = "scan --password-file scan.secret --username " + robotName
)

// fakeTrivy takes the date of its database, the digest of the only vulnerable manifest, the vulnerability, and whether the
// OS of that manifest is past its end of life. The vulnerable package is built from plantedSource.
const fakeTrivy = `#!/bin/sh
case "$*" in
version*) echo '{"Version":"0","VulnerabilityDB":{"UpdatedAt":"%s"}}'; exit ;;
*@%s*) found='{"VulnerabilityID":"%s","Severity":"HIGH","PkgName":"libssl3"}' os='"EOSL":%t' ;;
esac
packages='{"Name":"libssl3","SrcName":"` + plantedSource + `"}'
echo '{"SchemaVersion":2,"Metadata":{"OS":{'$os'}},"Results":[{"Packages":['$packages'],"Vulnerabilities":['$found']}]}'
`

// scanImages runs "flotilla scan" with a new database, in which only the last platform of the step's image is vulnerable.
// With how=end-of-life, its OS gets no new advisories either.
func (w *world) scanImages(ctx context.Context, s step) error {
	if err := w.installScanner(s); err != nil {
		return err
	}
	return w.runCommandWith(ctx, w.nodeAt(s.at), []string{"PATH=" + w.dir}, scanCommand)
}

// pushWhileWatching pushes the step's image after the first round of "flotilla scan --watch", and waits for its finding.
func (w *world) pushWhileWatching(ctx context.Context, s step) (err error) {
	if err := w.installScanner(s); err != nil {
		return err
	}
	watcher := w.prepareCommand(ctx, w.nodeAt(s.at), []string{"PATH=" + w.dir}, scanCommand+" --watch --json")
	rounds, err := watcher.StdoutPipe()
	if err != nil {
		return err
	}
	if err := watcher.Start(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, watcher.Process.Signal(os.Interrupt), watcher.Wait()) }()
	if _, err := bufio.NewReader(rounds).ReadString('\n'); err != nil {
		return err
	}
	s.action = "push"
	if err := w.pushImage(ctx, s); err != nil {
		return err
	}
	return require(ctx, func() error { return w.findVulnerable(ctx, step{image: s.image, how: "anywhere"}) })
}

// installScanner writes the scanner of scanImages, and the robot's secret.
func (w *world) installScanner(s step) error {
	m := w.nodeAt(s.at)
	vulnerable := buildImage(s.image).lastPlatform().Digest
	scanner := fmt.Appendf(nil, fakeTrivy, time.Now().Format(time.RFC3339Nano), vulnerable, plantedVulnerability, s.how == "end-of-life")
	return errors.Join(
		os.WriteFile(filepath.Join(w.dir, "trivy"), scanner, 0o700),
		os.WriteFile(filepath.Join(w.dir, "scan.secret"), []byte(m.registry.password), 0o600),
	)
}

// pullAsScanner pulls with the robot's login, as a real scanner would.
func (w *world) pullAsScanner(ctx context.Context, s step) error {
	registry := w.nodeAt(s.at).registry
	registry.logsInToPull = true
	return registry.pull(ctx, s.target())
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

// checkSourceSearch follows a scan of the step's image with the same how. A search for the source package must name that image.
// A search without a match must count its gap as unknown, if it has one.
func (w *world) checkSourceSearch(ctx context.Context, s step) error {
	gaps := 0
	if s.how == "end-of-life" {
		gaps = 1
	}
	return w.expect(ctx, claimNoFinding, func() error {
		found, err := w.operator().Vulnerabilities(ctx, admin.VulnerabilityQuery{Search: plantedSource})
		if err != nil || len(found.Images) != 1 || found.Images[0].Digest != buildImage(s.image).lastPlatform().Digest {
			return cmp.Or(err, fmt.Errorf("the search for %s says %+v", plantedSource, found))
		}
		found, err = w.operator().Vulnerabilities(ctx, admin.VulnerabilityQuery{Search: "zlib"})
		isReported := strings.Contains(found.Unknown.String(), "end of life")
		if err != nil || len(found.Images) > 0 || found.Unknown.Empty != gaps || isReported != (gaps > 0) {
			return cmp.Or(err, fmt.Errorf("with %d gaps, the search for zlib says %+v", gaps, found))
		}
		return nil
	})
}
