package signing

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// attestPredicate returns a scanner's attestation of the image, which is the last of its subjects.
func (b *bench) attestPredicate(predicate string, otherSubjects int) layer {
	others := strings.Repeat(`{"name":"other","digest":{"sha1":"00"}},`, otherSubjects)
	const statement = `{"subject":[%s{"digest":{"sha256":%q}}],"predicateType":%q,"predicate":%s}`
	return b.seal("scanner", fmt.Sprintf(statement, others, b.image.Encoded(), scanPassed, predicate))
}

// checkReport attaches layers to an image of its own. refusal is "" if that image must pass.
func (b *bench) checkReport(name, refusal string, build func() []layer) {
	b.t.Helper()
	b.image = b.push("", "", layer{mediaType: "text/plain", content: name + refusal})
	b.attachInOrder(build()...)
	err := b.setTag("stable")
	if (err == nil) != (refusal == "") || !strings.Contains(fmt.Sprint(err), refusal) {
		b.t.Errorf("%s: got %v, want %q", name, err, refusal)
	}
}

func TestTimesFromPublicReports(t *testing.T) {
	const cycloneDX, spdx = `{"metadata":{"timestamp":%q}}`, `{"creationInfo":{"created":%q}}`
	inBothFormats(t, scanRule, func(b *bench) {
		for _, row := range []struct{ report, predicate, layout string }{
			{"owasp-dep-scan/blint#86", cycloneDX, "2006-01-02T15:04:05.000000"},
			{"aquasecurity/trivy#2026", cycloneDX, "2006-01-02T15:04:05-0700"},
			{"spdx/tools-python#766", spdx, "2006-01-02T15:04:05-07:00Z"},
			{"CycloneDX/cyclonedx-core-java#681", cycloneDX, "2006-01-02T15:04:05.000000-07:00"},
			{"sigstore/cosign#2126", `{"Data":` + spdx + `,"Timestamp":""}`, time.RFC3339},
		} {
			for age, refusal := range map[time.Duration]string{0: "", 7*24*time.Hour + time.Minute: "too old or in the future"} {
				made := b.now.Add(-age).In(time.FixedZone("", 9*60*60)).Format(row.layout)
				b.checkReport(row.report, refusal, func() []layer { return []layer{b.attestPredicate(fmt.Sprintf(row.predicate, made), 0)} })
			}
		}
		for _, row := range []struct{ report, predicate, refusal string }{
			{"kubernetes-sigs/bom#98", fmt.Sprintf(spdx, "2021-16-06T13:41:24Z"), "has no time"},
			{"microsoft/sbom-tool#989", fmt.Sprintf(spdx, "1403-12-28T10:00:00Z"), "too old or in the future"},
			{"sigstore/cosign#4723", `"SPDXVersion: SPDX-2.2"`, "has no time"},
		} {
			b.checkReport(row.report, row.refusal, func() []layer { return []layer{b.attestPredicate(row.predicate, 0)} })
		}
	})
}

func TestAttachmentsFromPublicReports(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		b.checkReport("actions/attest#164", "", func() []layer {
			return []layer{b.attestPredicate(fmt.Sprintf(`{"timestamp":%q}`, b.now.Format(time.RFC3339)), 1023)}
		})
		b.checkReport("kyverno/kyverno#4116", "", func() (scans []layer) {
			for _, days := range []int{30, 20, 0, 10, 40} {
				scans = append(scans, b.scan("scanner", b.now.AddDate(0, 0, -days), 10))
			}
			return scans
		})
		b.checkReport("kyverno/kyverno#5409", "", func() []layer {
			return []layer{b.scan("release", b.now, 10), b.scan("scanner", b.now, 10), b.scan("stranger", b.now, 10)}
		})
		b.checkReport("anchore/syft#1268", "another key, digest or type", func() []layer {
			return []layer{b.attest("scanner", b.image, scanPassed+"/bom", b.now)}
		})
		b.shrinkBudgets()
		b.checkReport("redhat-et/triton-dev-containers#26", "", func() []layer { return []layer{b.scan("scanner", b.now, 22<<10)} })
		b.checkReport("moby/buildkit#7046", "attach a smaller one", func() []layer { return []layer{b.scan("scanner", b.now, 40<<10)} })
	})
}
