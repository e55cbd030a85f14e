package scan

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
)

// maxImageFindings keeps one image from using up the limits of the whole result.
const maxImageFindings = 50_000

var errUnknownReport = errors.New("the scanner's report is damaged, or has an unknown format")

// driver knows the commands and reports of one scanner.
type driver interface {
	readVersion(ctx context.Context) (version, error)
	// scanImage never updates the database, so that all scans of a run use the one that readVersion describes.
	scanImage(ctx context.Context, image string) (report, error)
	// scanSBOM scans a CycloneDX file. With mayUpdate, it first updates the database if the user's settings allow that.
	scanSBOM(ctx context.Context, file string, system operatingSystem, mayUpdate bool) (report, error)
}

type version struct {
	scanner    string    // name and version
	databaseAt time.Time // zero if the scanner does not say
}

type operatingSystem struct {
	name, release string
	packageType   string // apk, deb or rpm; empty if the scanner saw no such package
}

// report is the outcome of one scan.
type report struct {
	system        operatingSystem
	findings      []scanresult.Finding
	hasPackages   bool
	hasOSFindings bool // some finding comes from the advisories of the OS release
}

// addPackage notes a package by its package URL.
func (r *report) addPackage(purl string) {
	r.hasPackages = true
	kind, _, _ := strings.Cut(strings.TrimPrefix(purl, "pkg:"), "/")
	if kind == "apk" || kind == "deb" || kind == "rpm" {
		r.system.packageType = kind
	}
}

type scanner struct {
	driver   driver
	host     string
	dir      string
	version  version
	coverage map[operatingSystem]bool // the answers of coversOS
}

// newScanner finds the named scanner in PATH, or any if name is empty. It keeps its files in dir.
func newScanner(name string, access registryAccess, dir string, timeout time.Duration) (*scanner, error) {
	p := &program{dir: dir, timeout: timeout}
	for _, candidate := range []struct {
		name, caVariable string
		driver           driver
	}{
		{"trivy", "TRIVY_CACERT", trivy{p, access}},
		{"grype", "GRYPE_REGISTRY_CA_CERT", grype{p, access}},
	} {
		path, err := exec.LookPath(candidate.name)
		if err != nil || (name != "" && name != candidate.name) {
			continue
		}
		p.path = path
		p.env, err = access.writeEnvironment(dir, candidate.caVariable)
		return &scanner{driver: candidate.driver, host: access.host, dir: dir, coverage: map[operatingSystem]bool{}}, err
	}
	return nil, fmt.Errorf("there is no %s in PATH; install it on this machine", cmp.Or(name, "trivy or grype"))
}

// prepare lets the scanner update its database, and reads its date. It scans an empty SBOM for that, because the
// scanners' commands for updates do not follow the settings for offline use.
func (s *scanner) prepare(ctx context.Context, warn func(error)) (err error) {
	if _, updateErr := s.probe(ctx, operatingSystem{}, true); updateErr != nil {
		if _, err := s.probe(ctx, operatingSystem{}, false); err != nil {
			return fmt.Errorf("the scanner cannot start, or has no usable database: %w", updateErr)
		}
		warn(fmt.Errorf("the database was not updated: %w", updateErr))
	}
	s.version, err = s.driver.readVersion(ctx)
	return err
}

// scan returns the fields of a successful scan, except for its time, and the findings to which they refer.
func (s *scanner) scan(ctx context.Context, target admin.ScanTarget) (image scanresult.Image, _ []scanresult.Finding, _ error) {
	r, err := s.driver.scanImage(ctx, s.host+"/"+target.Repository+"@"+target.Digest.String())
	switch {
	case err != nil:
		return image, nil, err
	case len(r.findings) > maxImageFindings:
		return image, nil, fmt.Errorf("the scanner's report has more than %d findings", maxImageFindings)
	case slices.ContainsFunc(r.findings, func(f scanresult.Finding) bool { return f.ID == "" }):
		return image, nil, errUnknownReport
	}
	isCovered, err := s.coversOS(ctx, r)
	if err != nil {
		return image, nil, err
	}
	image = scanresult.Image{
		Scanner: s.version.scanner, DatabaseAt: s.version.databaseAt,
		OS: strings.TrimSpace(r.system.name + " " + r.system.release), IsEmpty: !r.hasPackages || !isCovered,
	}
	for index := range r.findings {
		image.Findings = append(image.Findings, uint32(index))
	}
	return image, r.findings, nil
}

// coversOS reports whether the image has no OS, or its packages were compared with advisories for that release.
// Scanners report a release that their database lacks just like one without vulnerabilities.
func (s *scanner) coversOS(ctx context.Context, r report) (bool, error) {
	switch {
	case r.hasOSFindings || r.system == operatingSystem{}:
		return true, nil
	case r.system.name == "" || r.system.packageType == "":
		return false, nil
	}
	if _, ok := s.coverage[r.system]; !ok {
		probed, err := s.probe(ctx, r.system, false)
		if err != nil {
			return false, err
		}
		s.coverage[r.system] = probed.hasOSFindings
	}
	return s.coverage[r.system], nil
}

// sbom is the part of CycloneDX that lists packages.
type sbom struct {
	Format      string      `json:"bomFormat"`
	SpecVersion string      `json:"specVersion"`
	Components  []component `json:"components,omitempty"`
}

type component struct {
	Ref     string `json:"bom-ref"`
	Type    string `json:"type"`
	Name    string `json:"name"`
	Version string `json:"version"`
	PURL    string `json:"purl,omitempty"`
}

// probe scans an SBOM with very old versions of common packages, which has findings in any release that the
// database covers. Without a system, the SBOM is empty.
func (s *scanner) probe(ctx context.Context, system operatingSystem, mayUpdate bool) (report, error) {
	const oldVersion = "0.0.1"
	document := sbom{Format: "CycloneDX", SpecVersion: "1.5"}
	if system.name != "" {
		document.Components = []component{{Ref: "os", Type: "operating-system", Name: system.name, Version: system.release}}
		for _, name := range []string{"openssl", "curl", "glibc", "musl", "busybox", "libxml2", "expat"} {
			purl := fmt.Sprintf("pkg:%s/%s/%s@%s?arch=x86_64", system.packageType, system.name, name, oldVersion)
			document.Components = append(document.Components, component{name, "library", name, oldVersion, purl})
		}
	}
	text, err := json.Marshal(document)
	if err != nil {
		return report{}, err
	}
	file := filepath.Join(s.dir, "probe.cdx.json")
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return report{}, err
	}
	return s.driver.scanSBOM(ctx, file, system, mayUpdate)
}
