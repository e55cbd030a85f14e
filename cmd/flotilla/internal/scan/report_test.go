package scan

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/scanresult"
)

func parseReport(text string) (r report, err error) {
	read := r.readTrivyReport
	if strings.Contains(text, `"matches"`) {
		read = r.readGrypeReport
	}
	err = readReport(strings.NewReader(text), read)
	return r, err
}

func formatTrivyResult(fields string) string {
	return `{"SchemaVersion":2,"Results":[{` + fields + `}]}`
}

func TestFindingsKeepTheNamesThatAdvisoriesUse(t *testing.T) {
	for text, want := range map[string]string{
		formatTrivyResult(`"Vulnerabilities":[{"VulnerabilityID":"A","PkgID":"b@1","PkgName":"bsdutils","InstalledVersion":"1:2-5"}],
			"Packages":[{"ID":"b@1","Name":"bsdutils","SrcName":"util-linux","SrcVersion":"2","SrcRelease":"5"}]`): "[] util-linux 2-5",
		formatTrivyResult(`"Packages":[{"Name":"xz","SrcName":"xz","SrcVersion":"5","SrcEpoch":1}],
			"Vulnerabilities":[{"VulnerabilityID":"A","PkgName":"xz","InstalledVersion":"1:5"}]`): "[]",
		formatTrivyResult(`"Vulnerabilities":[{"VulnerabilityID":"SUSE-SU-2099:1-1","Description":"- CVE-2099-0010: a\n- CVE-2099-0010"}]`):    "[CVE-2099-0010]",
		formatTrivyResult(`"Vulnerabilities":[{"VulnerabilityID":"openSUSE-SU-2099:1-1","References":["https://a.example/CVE-2099-12345/"]}]`): "[CVE-2099-12345]",
		formatTrivyResult(`"Vulnerabilities":[{"VulnerabilityID":"CVE-2099-0001","Description":"not the same as CVE-2099-0002"}]`):             "[]",

		`{"matches":[{"vulnerability":{"id":"A","advisories":[{"id":"DSA-9999-1"}]},
			"artifact":{"name":"liblzma5","upstreams":[{"name":"xz-utils","version":"5"}]}}]}`: "[DSA-9999-1] xz-utils 5",
		`{"matches":[{"vulnerability":{"id":"A"},"artifact":{"name":"core","purl":"pkg:maven/org.log4j/core@2"}}]}`: "[] org.log4j:core",
	} {
		r, err := parseReport(text)
		wantError(t, err, "<nil>")
		f := r.findings[0]
		if got := strings.TrimSpace(fmt.Sprintln(f.Aliases, f.Source, f.SourceVersion)); got != want {
			t.Errorf("got %q, want %q from %s", got, want, text)
		}
	}
}

func TestWhatAScannerCouldNotJudgeIsAGap(t *testing.T) {
	const finding = `"Vulnerabilities":[{"VulnerabilityID":"A"}]`
	withPackage := func(fields string) string { return formatTrivyResult(finding + `,"Packages":[{` + fields + `}]`) }
	withMetadata := func(fields string) string {
		return `{"Metadata":{` + fields + `},` + withPackage(`"Identifier":{"PURL":"pkg:rpm/a/b@1"}`)[1:]
	}
	const matches = `{"matches":[{"vulnerability":{"id":"A"}}],`
	for text, want := range map[string]string{
		withMetadata(`"OS":{"Family":"alpine","Name":"1"},"ImageConfig":{"os":"linux"}`): "scanned alpine 1",
		withMetadata(`"OS":{"Family":"alpine","Name":"1","EOSL":true}`):                  "empty end-of-life alpine 1",
		withMetadata(`"OS":{"Family":"redhat","Name":"10"}`):                             "empty unknown-coverage redhat 10",
		withMetadata(`"ImageConfig":{"os":"windows"}`):                                   "empty unsupported-os windows",
		withPackage(`"Repository":{"Class":"third-party"}`):                              "empty skipped-packages",
		withPackage(`"Identifier":{"PURL":"pkg:conda/openssl@3"}`):                       "empty skipped-packages",
		withPackage(`"Identifier":{"PURL":"pkg:npm/%40a/b?vcs=git@a.example"}`):          "empty skipped-packages",
		withPackage(`"Identifier":{"PURL":"pkg:golang/a.example/app"}`):                  "scanned",

		matches + `"alertsByPackage":[{"alerts":[{"type":"distro-eol"}]}],"source":{"type":"sbom-file","target":"a"}}`: "empty end-of-life",
		matches + `"source":{"type":"image","target":{"os":"","config":"eyJvcyI6IndpbmRvd3MifQ=="}}}`:                  "empty unsupported-os windows",
		matches + `"source":{"type":"image","target":{"os":"windows"}},"descriptor":{"a":[1]},"ignoredMatches":[{}]}`:  "empty unsupported-os windows",
	} {
		m := newFakeMesh(t, "a")
		got := m.mustScan(fakeDriver{onScan: func(_ string, r *report) (err error) {
			*r, err = parseReport(text)
			return err
		}})
		image := m.readImages()["a"]
		outcome := strings.Join(strings.Fields(fmt.Sprintln(image.State(), image.Gap, image.OS)), " ")
		if outcome != want || len(image.Findings) != 1 || got.Failed > 0 {
			t.Errorf("got %+v, want %s and one finding from %s", image, want, text)
		}
	}
}

func TestDamagedReportsAreRefused(t *testing.T) {
	whole := formatTrivyResult(`"Target":"a","Packages":null,"Vulnerabilities":[{"VulnerabilityID":"A"}]`)
	_, err := parseReport(whole)
	wantError(t, err, "<nil>")
	damaged := []string{whole + "{}", "[]", `{"matches":null}`, `{"matches":{}}`, formatTrivyResult(`"Vulnerabilities":[{}]`)}
	for size := range len(whole) {
		damaged = append(damaged, whole[:size])
	}
	for _, text := range damaged {
		_, err := parseReport(text)
		wantError(t, err, "report is damaged")
	}
}

func listAliases(prefix string, count int) (aliases []string) {
	for n := range count {
		aliases = append(aliases, fmt.Sprintf("%s%07d", prefix, n))
	}
	return aliases
}

func TestNoAliasIsLost(t *testing.T) {
	var r report
	aliases := listAliases("CVE-", scanresult.MaxAliases+1)
	wantError(t, r.addFinding(scanresult.Finding{ID: "A", Aliases: aliases}), "<nil>")
	stored := scanresult.Merge(&scanresult.Result{Findings: r.findings, Images: map[digest.Digest]scanresult.Image{"": {Findings: []uint32{0, 1}}}})
	if !slices.Equal(slices.Concat(stored.Findings[0].Aliases, stored.Findings[1].Aliases), aliases) {
		t.Error("the result lacks aliases")
	}
	wantError(t, r.addFinding(scanresult.Finding{ID: "B", Aliases: listAliases("", maxImageAliases)}), "more than 500000 aliases")
}

func TestFullResultCostsOnlyTheLargestScan(t *testing.T) {
	m := newFakeMesh(t, "small", "largest", "large", "medium")
	aliases := listAliases("", scanresult.MaxAliases)
	got := m.mustScan(fakeDriver{onScan: func(image string, r *report) error {
		repo, _, _ := strings.Cut(strings.TrimPrefix(image, "mesh.test/"), "@")
		for n := range map[string]int{"largest": 490, "large": 300, "medium": 220}[repo] {
			r.findings = append(r.findings, scanresult.Finding{ID: fmt.Sprint(repo, n), Aliases: aliases})
		}
		return nil
	}})
	images := m.readImages()
	if got.Scanned != 3 || got.Failed != 1 || len(images["small"].Findings) != 1 || !strings.Contains(images["largest"].Error, "no room") {
		t.Errorf("%s; the largest has the error %q", got, images["largest"].Error)
	}
}

func TestScansOfAnEarlierRevisionAreRenewed(t *testing.T) {
	m := newFakeMesh(t, "a")
	j := m.newJob(fakeDriver{database: 1})
	wantError(t, j.run(t.Context()), "<nil>")
	image := j.store.result.Images[digest.FromString("a")]
	image.Revision = 0
	j.store.result.Images[digest.FromString("a")] = image
	wantError(t, j.store.save(t.Context()), "<nil>")
	first := m.mustScan(fakeDriver{database: 1})
	second := m.mustScan(fakeDriver{database: 1})
	if first.Scanned != 1 || second.Skipped != 1 {
		t.Errorf("first: %s\nsecond: %s", first, second)
	}
}
