package archive

import (
	"net/http"
	"slices"
	"strings"
	"testing"
)

func TestWhichLifecycleRulesCoverBlobs(t *testing.T) {
	const enabled = "<Status>Enabled</Status>"
	const tag = "<Tag><Key>k</Key><Value>v</Value></Tag>"
	covering := []string{
		expiringRule,
		expiringRule + "<Prefix>a</Prefix>",
		expiringRule + "<Filter><Prefix>a/blobs/sha256/0</Prefix></Filter>",
		expiringRule + "<Filter><And><Prefix>a/</Prefix><ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></And></Filter>",
		enabled + "<Expiration><Date>2050-01-01T00:00:00Z</Date></Expiration>",
		enabled + "<Transition><Days>9</Days><StorageClass>DEEP_ARCHIVE</StorageClass></Transition>",
		enabled + "<Transition><Days>90</Days><StorageClass>GLACIER</StorageClass></Transition>" +
			"<Transition><Days>30</Days><StorageClass>STANDARD_IA</StorageClass></Transition>",
	}
	harmless := []string{
		strings.Replace(expiringRule, "Enabled", "Disabled", 1),
		expiringRule + "<Prefix>ab/</Prefix>",
		expiringRule + "<Filter><Prefix>a/locks/</Prefix></Filter>",
		expiringRule + "<Filter><And><Prefix>b/</Prefix></And></Filter>",
		expiringRule + "<Filter>" + tag + "</Filter>",
		expiringRule + "<Filter><And><Prefix>a/</Prefix>" + tag + "</And></Filter>",
		enabled + "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
		enabled + "<NoncurrentVersionExpiration><NoncurrentDays>9</NoncurrentDays></NoncurrentVersionExpiration>",
		enabled + "<Transition><Days>30</Days><StorageClass>GLACIER_IR</StorageClass></Transition>",
	}

	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		for _, rule := range slices.Concat(covering, harmless) {
			store := openBucket("a", func(r *http.Request) (*http.Response, error) { return answerWithRule(rule)(r, s3.send) })
			found := store.inspectLifecycle(t.Context(), "", 0)
			if want := slices.Contains(covering, rule); !found.AreRulesKnown || (found.Rule != "") != want {
				t.Errorf("%s gives %+v, want a finding: %t", rule, found, want)
			}
		}

		for code, want := range map[string]bool{"NoSuchLifecycleConfiguration": true, "AccessDenied": false} {
			store := openBucket("a", func(*http.Request) (*http.Response, error) { return refuse(http.StatusNotFound, code) })
			if found := store.inspectLifecycle(t.Context(), "", 0); found.AreRulesKnown != want {
				t.Errorf("%s gives %+v, want known rules: %t", code, found, want)
			}
		}
	})
}
