package scan

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/scanresult"
)

// These limits keep one image from using up the memory of a run, or the limits of the whole result.
const (
	maxImageFindings = 50_000
	maxImageAliases  = 500_000
	maxOSPackages    = 100_000
	maxTitleSize     = 256 // bytes; a description can have pages, and the result keeps only its start
)

var errUnknownReport = errors.New("the scanner's report is damaged, or has an unknown format")

type operatingSystem struct {
	name, release string
	packageType   string // apk, deb or rpm; empty if the scanner saw no such package
}

func (o operatingSystem) String() string { return strings.TrimSpace(o.name + " " + o.release) }

// report is the outcome of one scan.
type report struct {
	system     operatingSystem // as the scanner has detected it
	imageOS    string          // from the image's config, such as linux or windows
	findings   []scanresult.Finding
	aliasCount int

	hasPackages        bool
	hasSkippedPackages bool // the scanner has listed a package that it does not compare with its database
	hasOSFindings      bool // some finding comes from the advisories of the OS release
	isEndOfLife        bool // the OS release gets no new advisories
}

// addPackage notes a package by its package URL.
func (r *report) addPackage(purl string) {
	r.hasPackages = true
	kind, path, _ := strings.Cut(strings.TrimPrefix(purl, "pkg:"), "/")
	path, _, _ = strings.Cut(path, "?")
	switch {
	case kind == "apk" || kind == "deb" || kind == "rpm":
		r.system.packageType = kind
	case kind == "golang": // a module without a version is the program's own code
	case path != "" && !strings.Contains(path, "@"): // no scanner compares a package without a version
		r.hasSkippedPackages = true
	}
}

// addFinding lists a finding several times if the result could not hold all its aliases otherwise.
func (r *report) addFinding(f scanresult.Finding) error {
	if f.ID == "" {
		return errUnknownReport
	}
	f.Title = admin.Truncate(f.Title, maxTitleSize)
	aliases := slices.Compact(slices.Sorted(slices.Values(f.Aliases)))
	r.aliasCount += len(aliases)
	for len(aliases) > scanresult.MaxAliases {
		f.Aliases = aliases[:scanresult.MaxAliases]
		r.findings = append(r.findings, f)
		aliases = aliases[scanresult.MaxAliases:]
	}
	f.Aliases = aliases
	r.findings = append(r.findings, f)
	switch {
	case len(r.findings) > maxImageFindings:
		return limitError(fmt.Sprintf("has more than %d findings", maxImageFindings))
	case r.aliasCount > maxImageAliases:
		return limitError(fmt.Sprintf("has more than %d aliases of findings", maxImageAliases))
	}
	return nil
}

// sourcePackage is the package from which an installed one was built.
type sourcePackage struct{ name, version string }

// addTo records in a finding how the source differs from the installed package.
func (s sourcePackage) addTo(f *scanresult.Finding) {
	if s.name != f.Package {
		f.Source = s.name
	}
	if s.version != f.Installed {
		f.SourceVersion = s.version
	}
}
