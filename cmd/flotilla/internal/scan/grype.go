package scan

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/scanresult"
)

const grypeSkipUpdate = "GRYPE_DB_AUTO_UPDATE=false"

type grype struct {
	program *program
	access  registryAccess
}

// The types below have the fields of Grype's report (grype/presenter/models) without which a finding could be hidden.
// Those that are left out cannot hide one:
//
//   - ignoredMatches has what the user's rules and VEX documents have dismissed, and the kernel's findings in its headers.
//   - matchDetails, and the locations, CPEs and metadata of an artifact, say how and where a kept finding was made.
//   - cvss, epss, knownExploited, cwes, risk and urls rate or describe a finding, under IDs that it has anyway.
//   - fix.state and fix.available add to fix.versions. distro.idLike and distro.channels select advisories.
//   - descriptor repeats the settings, the version and the database.
type (
	grypeMatch struct {
		Artifact struct {
			Name, Version, PURL string
			Upstreams           []struct{ Name, Version string }
		}
		Vulnerability struct {
			ID, Namespace, Severity, Description string
			Fix                                  struct{ Versions []string }
			Advisories                           []struct{ ID string }
		}
		RelatedVulnerabilities []struct{ ID, Description string }
	}

	grypePackageAlerts struct {
		Alerts []struct{ Type string } // distro-eol is the only type
	}

	grypeSource struct {
		Type   string
		Target json.RawMessage // of an image, an object with its config; for Windows, Grype detects no distro
	}
)

func (g grype) readVersion(ctx context.Context) (version, error) {
	decoded, err := runJSON[struct{ Version string }](ctx, g.program, "version", "--output=json")
	if err != nil {
		return version{}, err
	}
	database, err := runJSON[struct{ Built time.Time }](ctx, g.program, "db", "status", "--output=json")
	v := version{scanner: "grype " + decoded.Version, databaseAt: database.Built}
	if isOlderThan(decoded.Version, 0, 106) {
		v.limitation = fmt.Errorf("%s does not tell which systems are past their end of life; install 0.106 or later", v.scanner)
	}
	return v, err
}

func (g grype) scanImage(ctx context.Context, image string) (report, error) {
	env := []string{grypeSkipUpdate}
	if g.access.isPlaintext {
		env = append(env, "GRYPE_REGISTRY_INSECURE_USE_HTTP=true")
	}
	if g.access.isInsecure {
		env = append(env, "GRYPE_REGISTRY_INSECURE_SKIP_TLS_VERIFY=true")
	}
	// Grype's own format lists only vulnerable packages, so a second report tells whether it saw any.
	file := filepath.Join(g.program.dir, "packages.cdx.json")
	defer os.Remove(file)
	r, err := g.scan(ctx, env, "registry:"+image, "--output=cyclonedx-json="+file)
	if err != nil {
		return r, err
	}
	err = readReportFile(file, r.readComponents)
	return r, err
}

// readComponents reads the packages of a report in CycloneDX.
func (r *report) readComponents(s *stream) error {
	return s.readObject(fieldReaders{"components": s.each(func() error {
		var c component
		err := s.decode(&c, maxValueSize)
		if c.PURL != "" {
			r.addPackage(c.PURL)
		}
		return err
	})})
}

func (g grype) scanSBOM(ctx context.Context, file string, system operatingSystem, mayUpdate bool) (report, error) {
	var env []string
	if !mayUpdate {
		env = append(env, grypeSkipUpdate)
	}
	if system.name != "" {
		env = append(env, "GRYPE_DISTRO="+system.name+":"+system.release)
	}
	return g.scan(ctx, env, "sbom:"+file)
}

// scan overrides those of the user's settings that would hide the report, or turn findings into a failure.
func (g grype) scan(ctx context.Context, env []string, args ...string) (report, error) {
	env = append(env, "GRYPE_CHECK_FOR_APP_UPDATE=false", "GRYPE_ALERTS_ENABLE_EOL_DISTRO_WARNINGS=true")
	args = append(args, "--output=json", "--file=", "--fail-on=")
	var r report
	err := g.program.run(ctx, env, args, r.readGrypeReport)
	return r, err
}

func (r *report) readGrypeReport(s *stream) error {
	var hasMatches bool
	var distro struct{ Name, Version string }
	var source grypeSource
	err := s.readObject(fieldReaders{
		"matches": func() (err error) {
			hasMatches, err = s.readArray(func() error { return r.readGrypeMatch(s) })
			return err
		},
		"alertsByPackage": s.each(func() error { return r.readGrypeAlerts(s) }),
		"distro":          s.into(&distro),
		"source":          s.into(&source),
	})
	if err != nil || !hasMatches {
		return cmp.Or(err, errUnknownReport)
	}
	r.system = operatingSystem{name: distro.Name, release: distro.Version}
	r.imageOS, err = source.findImageOS()
	return err
}

// findImageOS returns "" for an SBOM. It prefers the config, because Grype leaves os empty for an image from a registry.
func (s grypeSource) findImageOS() (string, error) {
	if s.Type != "image" {
		return "", nil
	}
	var image struct {
		OS     string
		Config []byte
	}
	if err := json.Unmarshal(s.Target, &image); err != nil || len(image.Config) == 0 {
		return image.OS, err
	}
	var config struct{ OS string }
	err := json.Unmarshal(image.Config, &config)
	return config.OS, err
}

func (r *report) readGrypeMatch(s *stream) error {
	var m grypeMatch
	if err := s.decode(&m, maxFindingSize); err != nil {
		return err
	}
	if strings.Contains(m.Vulnerability.Namespace, ":distro:") {
		r.hasOSFindings = true
	}
	return r.addFinding(m.toFinding())
}

func (r *report) readGrypeAlerts(s *stream) error {
	var p grypePackageAlerts
	err := s.decode(&p, maxFindingSize)
	for _, alert := range p.Alerts {
		if alert.Type == "distro-eol" {
			r.isEndOfLife = true
		}
	}
	return err
}

// findSource returns the package that advisories name. For Java, that is the artifact with its group, as Trivy writes it.
func (m grypeMatch) findSource() (source sourcePackage) {
	if path, isMaven := strings.CutPrefix(m.Artifact.PURL, "pkg:maven/"); isMaven {
		path, _, _ = strings.Cut(path, "@")
		return sourcePackage{name: strings.Replace(path, "/", ":", 1)}
	}
	var names []string
	for _, upstream := range m.Artifact.Upstreams {
		names = append(names, upstream.Name)
		source.version = cmp.Or(source.version, upstream.Version)
	}
	source.name = strings.Join(names, ", ")
	return source
}

func (m grypeMatch) toFinding() scanresult.Finding {
	v := m.Vulnerability
	f := scanresult.Finding{
		ID: v.ID, Severity: v.Severity, Title: v.Description,
		Package: m.Artifact.Name, Installed: m.Artifact.Version, Fixed: strings.Join(v.Fix.Versions, ", "),
	}
	if strings.EqualFold(f.Severity, "negligible") {
		f.Severity = "low"
	}
	for _, related := range m.RelatedVulnerabilities {
		f.Aliases = append(f.Aliases, related.ID)
		f.Title = cmp.Or(f.Title, related.Description)
	}
	for _, advisory := range v.Advisories {
		f.Aliases = append(f.Aliases, advisory.ID)
	}
	m.findSource().addTo(&f)
	return f
}
