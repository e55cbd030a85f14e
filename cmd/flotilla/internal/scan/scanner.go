package scan

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
)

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
	limitation error     // what this version cannot do, or nil
}

// isOlderThan reports whether a version such as 0.70.0 precedes major.minor. One of another form does not.
func isOlderThan(number string, major, minor int) bool {
	var got [2]int
	_, err := fmt.Sscanf(number, "%d.%d", &got[0], &got[1])
	return err == nil && slices.Compare(got[:], []int{major, minor}) < 0
}

// coverage says whether a database has advisories for an OS release.
type coverage int

const (
	covered coverage = iota + 1
	uncovered
	coverageUnknown
)

type scanner struct {
	driver   driver
	host     string
	dir      string
	version  version
	coverage map[operatingSystem]coverage // the outcomes of the probes of this database
	warn     func(error)                  // set before prepare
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
		return &scanner{driver: candidate.driver, host: access.host, dir: dir, coverage: map[operatingSystem]coverage{}}, err
	}
	return nil, fmt.Errorf("there is no %s in PATH; install it on this machine", cmp.Or(name, "trivy or grype"))
}

// prepare lets the scanner update its database, and reads its date. It scans an empty SBOM for that, because the
// scanners' commands for updates do not follow the settings for offline use.
func (s *scanner) prepare(ctx context.Context) (err error) {
	clear(s.coverage)
	if _, updateErr := s.probe(ctx, operatingSystem{}, true); updateErr != nil {
		if _, err := s.probe(ctx, operatingSystem{}, false); err != nil {
			return fmt.Errorf("the scanner cannot start, or has no usable database: %w", updateErr)
		}
		s.warn(fmt.Errorf("the database was not updated: %w", updateErr))
	}
	s.version, err = s.driver.readVersion(ctx)
	if s.version.limitation != nil {
		s.warn(s.version.limitation)
	}
	return err
}

// scan returns the fields of a successful scan, except for its time, and the findings to which they refer.
func (s *scanner) scan(ctx context.Context, target admin.ScanTarget) (image scanresult.Image, _ []scanresult.Finding, _ error) {
	r, err := s.driver.scanImage(ctx, s.host+"/"+target.Repository+"@"+target.Digest.String())
	if err != nil {
		return image, nil, err
	}
	gap, isComplete := s.findGap(ctx, r)
	if gap == admin.GapUnknownCoverage && ctx.Err() != nil { // the next run must not skip the image
		return image, nil, context.Cause(ctx)
	}
	image = scanresult.Image{
		Scanner: s.version.scanner, DatabaseAt: s.version.databaseAt, Revision: scanresult.Revision,
		OS: r.system.String(), IsEmpty: !isComplete, Gap: string(gap),
	}
	if gap == admin.GapUnsupportedOS {
		image.OS = r.imageOS
	}
	for index := range r.findings {
		image.Findings = append(image.Findings, uint32(index))
	}
	return image, r.findings, nil
}

// findGap reports whether the scanner has judged all of an image, and otherwise the widest gap.
func (s *scanner) findGap(ctx context.Context, r report) (_ admin.ScanGap, isComplete bool) {
	switch {
	case r.imageOS != "" && r.imageOS != "linux":
		return admin.GapUnsupportedOS, false
	case r.isEndOfLife:
		return admin.GapEndOfLife, false
	case !r.hasPackages:
		return "", false
	}
	switch osCoverage := s.findCoverage(ctx, r); {
	case osCoverage == uncovered:
		return "", false
	case osCoverage == coverageUnknown:
		return admin.GapUnknownCoverage, false
	case r.hasSkippedPackages:
		return admin.GapSkippedPackages, false
	}
	return "", true
}

// findCoverage returns covered if the image has no OS, or its packages were compared with advisories for that release.
// Scanners report a release that their database lacks just like one without vulnerabilities.
func (s *scanner) findCoverage(ctx context.Context, r report) coverage {
	switch {
	case r.hasOSFindings || r.system == operatingSystem{}:
		return covered
	case r.system.name == "" || r.system.packageType == "":
		return uncovered
	}
	if known, ok := s.coverage[r.system]; ok {
		return known
	}
	switch probed, err := s.probe(ctx, r.system, false); {
	case err != nil: // Trivy needs the content sets of RHEL 10, which only an image has
		s.warn(fmt.Errorf("it is unknown whether the database covers %s: %w", r.system, err))
		s.coverage[r.system] = coverageUnknown
	case probed.hasOSFindings:
		s.coverage[r.system] = covered
	default:
		s.coverage[r.system] = uncovered
	}
	return s.coverage[r.system]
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
