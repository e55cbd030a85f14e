package scan

import (
	"cmp"
	"context"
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

type trivyReport struct {
	SchemaVersion int
	Metadata      struct{ OS struct{ Family, Name string } }
	Results       []struct {
		Class           string
		Packages        []struct{ Identifier struct{ PURL string } }
		Vulnerabilities []struct {
			VulnerabilityID, Severity, Title, Description string
			PkgName, InstalledVersion, FixedVersion       string
			VendorIDs                                     []string
		}
	}
}

func (t trivy) readVersion(ctx context.Context) (version, error) {
	v, err := runJSON[trivyVersion](ctx, t.program, nil, "version", "--format=json")
	return version{"trivy " + v.Version, v.VulnerabilityDB.UpdatedAt}, err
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
	decoded, err := runJSON[trivyReport](ctx, t.program, nil, args...)
	if err != nil || decoded.SchemaVersion != 2 {
		return report{}, cmp.Or(err, errUnknownReport)
	}
	r := report{system: operatingSystem{name: decoded.Metadata.OS.Family, release: decoded.Metadata.OS.Name}}
	for _, result := range decoded.Results {
		for _, p := range result.Packages {
			r.addPackage(p.Identifier.PURL)
		}
		for _, v := range result.Vulnerabilities {
			r.hasOSFindings = r.hasOSFindings || result.Class == "os-pkgs"
			r.findings = append(r.findings, scanresult.Finding{
				ID: v.VulnerabilityID, Aliases: v.VendorIDs, Severity: v.Severity, Title: cmp.Or(v.Title, v.Description),
				Package: v.PkgName, Installed: v.InstalledVersion, Fixed: v.FixedVersion,
			})
		}
	}
	return r, nil
}
