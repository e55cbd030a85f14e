package scan

import (
	"cmp"
	"context"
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

type grypeReport struct {
	Distro  struct{ Name, Version string }
	Matches []grypeMatch
}

type grypeMatch struct {
	Artifact      struct{ Name, Version string }
	Vulnerability struct {
		ID, Namespace, Severity, Description string
		Fix                                  struct{ Versions []string }
	}
	RelatedVulnerabilities []struct{ ID, Description string }
}

func (g grype) readVersion(ctx context.Context) (version, error) {
	v, err := runJSON[struct{ Version string }](ctx, g.program, nil, "version", "--output=json")
	if err != nil {
		return version{}, err
	}
	database, err := runJSON[struct{ Built time.Time }](ctx, g.program, nil, "db", "status", "--output=json")
	return version{"grype " + v.Version, database.Built}, err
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
	packages, err := readJSON[sbom](file)
	for _, c := range packages.Components {
		if c.PURL != "" {
			r.addPackage(c.PURL)
		}
	}
	return r, err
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
	env = append(env, "GRYPE_CHECK_FOR_APP_UPDATE=false")
	args = append(args, "--output=json", "--file=", "--fail-on=")
	decoded, err := runJSON[grypeReport](ctx, g.program, env, args...)
	if err != nil || decoded.Matches == nil {
		return report{}, cmp.Or(err, errUnknownReport)
	}
	r := report{system: operatingSystem{name: decoded.Distro.Name, release: decoded.Distro.Version}}
	for _, m := range decoded.Matches {
		r.hasOSFindings = r.hasOSFindings || strings.Contains(m.Vulnerability.Namespace, ":distro:")
		r.findings = append(r.findings, m.toFinding())
	}
	return r, nil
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
	return f
}
