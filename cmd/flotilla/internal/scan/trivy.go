package scan

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/scanresult"
)

type trivy struct {
	program *program
	access  registryAccess
}

type trivyVersion struct {
	Version         string
	VulnerabilityDB struct{ UpdatedAt time.Time }
}

// The types below have the fields of Trivy's report (pkg/types and pkg/fanal/types) without which a finding could be
// hidden. Those that are left out cannot hide one:
//
//   - Names, IDs, digests, layers, paths and dates of the artifact say where something is, and not whether it is affected.
//   - OS.Extended is a part of EOSL's answer. OS.Supplier selects advisories, and the findings show the outcome.
//   - Status, CVSS, VendorSeverity, CweIDs, DataSource and PrimaryURL describe a finding that is kept.
//   - Description and References also mention CVEs that do not apply, so they name aliases only for SUSE.
//   - Misconfigurations, Secrets and Licenses come from scanners that are turned off.
//   - ExperimentalModifiedFindings has what the user's ignore file and VEX documents have dismissed.
//   - Dev, Relationship, DependsOn, Arch, BuildInfo and Modularitylabel are input to Trivy's own comparison.
type (
	trivyMetadata struct {
		OS struct {
			Family, Name string
			EOSL         bool // the release gets no new advisories
		}
		ImageConfig struct{ OS string } // for Windows, Trivy detects no OS
	}

	trivyPackage struct {
		ID, Name                        string
		SrcName, SrcVersion, SrcRelease string
		SrcEpoch                        int
		Identifier                      struct{ PURL string }
		Repository                      struct{ Class string } // Trivy skips the OS packages of third parties
	}

	trivyVulnerability struct {
		VulnerabilityID, Severity, Title, Description  string
		PkgID, PkgName, InstalledVersion, FixedVersion string
		VendorIDs, References                          []string
	}
)

var (
	// suseAdvisory matches the IDs under which Trivy files SUSE's findings. Only their texts name the CVEs.
	suseAdvisory = regexp.MustCompile(`^(open)?SUSE-`)
	cveID        = regexp.MustCompile(`CVE-[0-9]{4}-[0-9]{4,}`)
)

func (t trivy) readVersion(ctx context.Context) (version, error) {
	decoded, err := runJSON[trivyVersion](ctx, t.program, "version", "--format=json")
	v := version{scanner: "trivy " + decoded.Version, databaseAt: decoded.VulnerabilityDB.UpdatedAt}
	if t.access.caFile != "" && isOlderThan(decoded.Version, 0, 68) {
		v.limitation = fmt.Errorf("%s ignores --ca; install 0.68 or later, or name the file in SSL_CERT_FILE", v.scanner)
	}
	return v, err
}

func (t trivy) scanImage(ctx context.Context, image string) (report, error) {
	args := []string{"image", image, "--image-src=remote", "--skip-db-update"}
	if t.access.isPlaintext || t.access.isInsecure {
		args = append(args, "--insecure")
	}
	r, err := t.scan(ctx, args)
	if err != nil && strings.Contains(err.Error(), "in use by another process") { // only one Trivy can open the cache of layers
		return t.scan(ctx, append(args, "--cache-backend=memory"))
	}
	return r, err
}

func (t trivy) scanSBOM(ctx context.Context, file string, _ operatingSystem, mayUpdate bool) (report, error) {
	args := []string{"sbom", file}
	if !mayUpdate {
		args = append(args, "--skip-db-update")
	}
	return t.scan(ctx, args)
}

// scan overrides those of the user's settings that would hide the report, or turn findings into a failure.
func (t trivy) scan(ctx context.Context, args []string) (report, error) {
	args = append(args, "--scanners=vuln", "--format=json", "--output=", "--list-all-pkgs", "--exit-code=0", "--exit-on-eol=0",
		"--no-progress", "--timeout="+t.program.timeout.String())
	var r report
	err := t.program.run(ctx, nil, args, r.readTrivyReport)
	return r, err
}

func (r *report) readTrivyReport(s *stream) error {
	var schemaVersion int
	var metadata trivyMetadata
	err := s.readObject(fieldReaders{
		"SchemaVersion": s.into(&schemaVersion),
		"Metadata":      s.into(&metadata),
		"Results":       s.each(func() error { return r.readTrivyResult(s) }),
	})
	if err != nil || schemaVersion != 2 {
		return cmp.Or(err, errUnknownReport)
	}
	r.system.name = metadata.OS.Family
	r.system.release = metadata.OS.Name
	r.isEndOfLife = metadata.OS.EOSL
	r.imageOS = metadata.ImageConfig.OS
	return nil
}

// trivyPackageKey ties a finding to its package. Some kinds of package have no ID.
type trivyPackageKey struct{ id, name string }

// readTrivyResult reads the packages and findings of the OS, or of one application.
func (r *report) readTrivyResult(s *stream) error {
	var class string
	sources := map[trivyPackageKey]sourcePackage{}
	first := len(r.findings)
	var keys []trivyPackageKey // for each finding from first on
	readPackage := func() error {
		var p trivyPackage
		if err := s.decode(&p, maxValueSize); err != nil {
			return err
		}
		r.addPackage(p.Identifier.PURL)
		if p.Repository.Class == "third-party" || strings.HasPrefix(p.Identifier.PURL, "pkg:conda/") { // it only lists those of conda
			r.hasSkippedPackages = true
		}
		if p.SrcName != "" {
			sources[trivyPackageKey{p.ID, p.Name}] = sourcePackage{p.SrcName, p.formatSourceVersion()}
		}
		if len(sources) > maxOSPackages {
			return limitError(fmt.Sprintf("has more than %d packages of an OS", maxOSPackages))
		}
		return nil
	}
	readVulnerability := func() error {
		var v trivyVulnerability
		if err := s.decode(&v, maxFindingSize); err != nil {
			return err
		}
		err := r.addFinding(v.toFinding())
		for first+len(keys) < len(r.findings) {
			keys = append(keys, trivyPackageKey{v.PkgID, v.PkgName})
		}
		return err
	}
	err := s.readObject(fieldReaders{"Class": s.into(&class), "Packages": s.each(readPackage), "Vulnerabilities": s.each(readVulnerability)})
	for n, key := range keys {
		sources[key].addTo(&r.findings[first+n])
	}
	if class == "os-pkgs" && len(keys) > 0 {
		r.hasOSFindings = true
	}
	return err
}

// formatSourceVersion writes the version as Trivy writes InstalledVersion.
func (p trivyPackage) formatSourceVersion() string {
	text := p.SrcVersion
	if p.SrcRelease != "" {
		text += "-" + p.SrcRelease
	}
	if p.SrcEpoch != 0 {
		text = fmt.Sprintf("%d:%s", p.SrcEpoch, text)
	}
	return text
}

func (v trivyVulnerability) toFinding() scanresult.Finding {
	f := scanresult.Finding{
		ID: v.VulnerabilityID, Aliases: v.VendorIDs, Severity: v.Severity, Title: cmp.Or(v.Title, v.Description),
		Package: v.PkgName, Installed: v.InstalledVersion, Fixed: v.FixedVersion,
	}
	if suseAdvisory.MatchString(f.ID) {
		for _, text := range append(v.References, v.Title, v.Description) {
			for _, id := range cveID.FindAllString(text, -1) {
				f.Aliases = append(f.Aliases, strings.Clone(id)) // a part would keep the whole text in memory
			}
		}
	}
	return f
}
