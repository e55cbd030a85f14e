package archive

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func inspectWith(t *testing.T, s3 *fakeS3, hook requestHook, harmless ...string) lifecycleFinding {
	store := openBucket("a", func(r *http.Request) (*http.Response, error) { return hook(r, s3.send) })
	return store.inspectLifecycle(t.Context(), "", 0, harmless)
}

func TestWhichLifecycleRulesCoverBlobs(t *testing.T) {
	const enabled = "<Status>Enabled</Status>"
	const tag = "<Tag><Key>k</Key><Value>v</Value></Tag>"
	deleteIf := func(condition string) string {
		return "<Action><Delete/></Action><Condition><Age>30</Age>" + condition + "</Condition>"
	}
	rules := map[admin.BucketRulesState][]string{
		admin.BucketRulesHarmful: {
			expiringRule,
			expiringRule + "<Prefix>a</Prefix>",
			expiringRule + "<Filter><Prefix>a/blobs/sha256/0</Prefix></Filter>",
			expiringRule + "<Filter><And><Prefix>a/</Prefix><ObjectSizeGreaterThan>9</ObjectSizeGreaterThan></And></Filter>",
			expiringRule + "<Filter><Not><Prefix>b/</Prefix></Not><Tag></Tag></Filter>",
			expiringRule + "<Shred/>",
			"<Expiration><Days>30</Days></Expiration>",
			enabled + "<Expiration><Days>0</Days></Expiration>",
			enabled + "<Expiration><Days>9</Days><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
			enabled + "<Expiration><Date>2050-01-01T00:00:00Z</Date></Expiration>",
			enabled + "<AllVersionsExpiration><Days>9</Days></AllVersionsExpiration>",
			enabled + "<Transition><Days>9</Days><StorageClass>DEEP_ARCHIVE</StorageClass></Transition>",
			enabled + "<Transition><Days>90</Days><StorageClass>GLACIER</StorageClass></Transition>" +
				"<Transition><Days>30</Days><StorageClass>STANDARD_IA</StorageClass></Transition>",
			deleteIf(""),
			deleteIf("<IsLive>true</IsLive>"),
			deleteIf("<NumberOfNewerVersions>0</NumberOfNewerVersions>"),
			deleteIf("<MatchesPrefix>b/</MatchesPrefix><MatchesPrefix>a/</MatchesPrefix>"),
			deleteIf("<MatchesSuffix>0f</MatchesSuffix>"),
			deleteIf("<MatchesSuffix>256/0f</MatchesSuffix>"),
			deleteIf("<IsFullMoon>true</IsFullMoon>"),
		},
		admin.BucketRulesHarmless: {
			strings.Replace(expiringRule, "Enabled", "Disabled", 1),
			expiringRule + "<Prefix>ab/</Prefix>",
			expiringRule + "<Filter><Prefix>a/locks/</Prefix></Filter>",
			expiringRule + "<Filter><And><Prefix>b/</Prefix></And></Filter>",
			expiringRule + "<Filter>" + tag + "</Filter>",
			expiringRule + "<Filter><And><Prefix>a/</Prefix>" + tag + "</And></Filter>",
			enabled + "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
			enabled + "<Expiration><Days>0</Days><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
			enabled + "<Expiration><Days/><Date>0001-01-01T00:00:00Z</Date></Expiration>",
			noncurrentRule,
			enabled + "<AbortIncompleteMultipartUpload><DaysAfterInitiation>1</DaysAfterInitiation></AbortIncompleteMultipartUpload>",
			enabled + "<Transition><Days>30</Days><StorageClass>GLACIER_IR</StorageClass></Transition>",
			deleteIf("<IsLive>false</IsLive>"),
			deleteIf("<NumberOfNewerVersions>2</NumberOfNewerVersions>"),
			deleteIf("<DaysSinceNoncurrentTime>2</DaysSinceNoncurrentTime>"),
			deleteIf("<NoncurrentTimeBefore>2050-01-01</NoncurrentTimeBefore>"),
			deleteIf("<MatchesPrefix>b/</MatchesPrefix>"),
			deleteIf("<MatchesPrefix><Prefix>b/</Prefix></MatchesPrefix>"),
			deleteIf("<MatchesSuffix>.log</MatchesSuffix>"),
			deleteIf("<MatchesSuffix><Suffix>.log</Suffix></MatchesSuffix>"),
			"<Action><SetStorageClass>ARCHIVE</SetStorageClass></Action><Condition><Age>30</Age></Condition>",
		},
		admin.BucketRulesUnknown: {
			enabled + "<Shred><Days>9</Days></Shred>",
			enabled + "<Expiration><CreatedBeforeDate>2050-01-01T00:00:00Z</CreatedBeforeDate></Expiration>",
			enabled + "<Transition><Days>9</Days><StorageClass>TAPE</StorageClass></Transition>",
			"<Action><Shred/></Action><Condition><Age>30</Age></Condition>",
			"<Action>Delete</Action>",
			"</Rule><Policy/><Rule>",
		},
	}

	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		for want, list := range rules {
			for _, rule := range list {
				found := inspectWith(t, s3, answerWithRule(rule))
				isConsistent := found.AreRulesKnown == (want != admin.BucketRulesUnknown) && (found.Rule != "") == (want == admin.BucketRulesHarmful)
				if found.Rules.State != want || !isConsistent || !found.hasRules {
					t.Errorf("%s gives %+v, want %s", rule, found, want)
				}
				if (len(found.harmlessRules) > 0) != (rule == noncurrentRule) {
					t.Errorf("%s excuses the expiry by %q, want that only of a rule for noncurrent versions", rule, found.harmlessRules)
				}
			}
		}
	})
}

func TestWhichAnswersDenyLifecycleRules(t *testing.T) {
	refusal := func(code string) string { return "<Error><Code>" + code + "</Code></Error>" }
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		for _, row := range []struct {
			status       int
			body, reason string // reason is "" if there are no rules
		}{
			{http.StatusOK, "<LifecycleConfiguration/>", ""},
			{http.StatusNoContent, "", ""},
			{http.StatusNotFound, "", ""},
			{http.StatusNotFound, refusal("NoSuchLifecycleConfiguration"), ""},
			{http.StatusBadRequest, refusal("NoSuchLifecycleConfiguration"), ""},
			{http.StatusNotFound, refusal("NoSuchLifecycle"), ""},
			{http.StatusNotFound, refusal("NoSuchBucket"), "404"},
			{http.StatusNotFound, refusal("AccessDenied"), "404"},
			{http.StatusNotFound, refusal("NoSuchKey"), "404"},
			{http.StatusNotFound, "<html>Not found</html>", "404"},
			{http.StatusNotFound, "404 page not found", "404"},
			{http.StatusNotFound, `{"message": "no route"}`, "404"},
			{http.StatusOK, "", "200"},
			{http.StatusOK, "<ListBucketResult/>", "200"},
			{http.StatusOK, "<LifecycleConfiguration><Rule>", "200"},
			{http.StatusBadRequest, "<LifecycleConfiguration/>", "400"},
			{http.StatusNotImplemented, "", "501"},
			{http.StatusForbidden, refusal("AccessDenied"), "s3:GetLifecycleConfiguration"},
			{http.StatusServiceUnavailable, refusal("SlowDown"), "tries again"},
		} {
			found := inspectWith(t, s3, answerForRules(row.status, row.body), "earlier")
			isAbsent := found.Rules.State == admin.BucketRulesAbsent
			if isAbsent != (row.reason == "") || found.AreRulesKnown != isAbsent || !strings.Contains(found.Rules.Reason, row.reason) {
				t.Errorf("%d %s gives %+v, want the reason %q", row.status, row.body, found, row.reason)
			}
			if isOutage := row.status == http.StatusServiceUnavailable; (found.harmlessRules != nil) != isOutage {
				t.Errorf("%d %s keeps the harmless rules %q, want them only in an outage", row.status, row.body, found.harmlessRules)
			}
		}
	})
}

func TestOnlyRulesForNoncurrentVersionsExcuseAnExpiry(t *testing.T) {
	const next = "</Rule><Rule><ID>old</ID>"
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		for rule, want := range map[string][]string{
			noncurrentRule: {"old"},
			noncurrentRule + "<Expiration><Days>30</Days></Expiration>":  nil,
			noncurrentRule + "<Shred/>":                                  nil,
			noncurrentRule + next + expiringRule:                         nil,
			noncurrentRule + next + "<Shred/>":                           nil,
			noncurrentRule + next + expiringRule + "<Prefix>b/</Prefix>": nil,
			"<ID>old</ID>" + expiringRule + "<Prefix>b/</Prefix>":        nil,
			"<Action><SetStorageClass>COLD</SetStorageClass></Action>":   nil,
		} {
			if got := inspectWith(t, s3, answerWithRule(rule)).harmlessRules; !slices.Equal(got, want) {
				t.Errorf("%s excuses the expiry by %q, want %q", rule, got, want)
			}
		}
	})
}

func TestInspectionWarnsOfEachDangerAndNoOther(t *testing.T) {
	const danger, doubt = "will delete or archive", "could not be checked"
	for name, row := range map[string]struct {
		rule, wantWarning string
		announced         []string
		wantAnnounced     bool
	}{
		"a harmless expiry":     {rule: noncurrentRule, announced: []string{"old"}},
		"another one beside it": {rule: noncurrentRule, announced: []string{"old", "new"}, wantAnnounced: true, wantWarning: danger},
		"a harmful rule":        {rule: expiringRule, wantWarning: danger},
		"an unclear rule":       {rule: "<ID>odd</ID><Shred/>", wantWarning: doubt + `: flotilla does not understand the rule "odd"`},
	} {
		t.Run(name, func(t *testing.T) {
			withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
				var warnings []string
				send := transportFunc(func(r *http.Request) (*http.Response, error) { return answerWithRule(row.rule)(r, s3.send) })
				options := BucketOptions{Transport: send, Timeout: testTimeout, Warn: func(text string) { warnings = append(warnings, text) }}
				store := must(newBucketStore("s3://bucket", options, newSaveTerms()))
				for _, rule := range row.announced {
					store.warnings.announcedRules.Store(rule, true)
				}

				found := store.inspectLifecycle(t.Context(), "", 0, nil)

				wantOnlyWarning(t, warnings, row.wantWarning)
				if found.IsAnnounced != row.wantAnnounced {
					t.Errorf("an expiry counts as announced: %t, want %t", found.IsAnnounced, row.wantAnnounced)
				}
				for _, rule := range []string{"old", "new"} {
					if got, want := store.isRuleHarmless(t.Context(), rule), rule == "old" && row.rule == noncurrentRule; got != want {
						t.Errorf("a write takes the expiry by %q for harmless: %t, want %t", rule, got, want)
					}
				}
			})
		})
	}
}

func TestRulesThatComeTooLateLeaveTheHarmlessOnes(t *testing.T) {
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		for name, ctx := range map[string]context.Context{"a silent server": t.Context(), "an interruption": ended} {
			found := openBucket("", staySilent).inspectLifecycle(ctx, "", 0, []string{"old"})
			if found.AreRulesKnown || len(found.harmlessRules) != 1 {
				t.Errorf("%s gives %+v, want unknown rules, and the harmless one of the last save", name, found)
			}
		}
	})
}

func TestAnswerAboutTheRegionDeniesNoRules(t *testing.T) {
	withFakeS3(t, func(t *testing.T, _ *fakeS3) {
		t.Setenv("AWS_REGION", "")
		if found := openBucket("", answerWith(http.StatusNotFound, "")).inspectLifecycle(t.Context(), "", 0, nil); found.AreRulesKnown {
			t.Errorf("a 404 for the bucket's region gives %+v, want unknown rules", found)
		}
	})
}

func TestSeaweedFSIsRecognizedBehindAProxy(t *testing.T) {
	header := http.Header{"Server": {"nginx"}}
	header.Set("Seaweed-X-Amz-ETag", "1")
	if !isFromSeaweedFS(header) {
		t.Errorf("%v does not count as SeaweedFS, want it to", header)
	}
}

func TestHarmlessExpiryHidesNoOther(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		send := func(r *http.Request) (*http.Response, error) { return answerWithRule(noncurrentRule)(r, s3.send) }
		for range 30 { // the order of the announced rules is random
			store := openBucket("a", send).(*bucketStore)
			store.warnings.announcedRules.Store("old", true)
			store.warnings.announcedRules.Store("new", true)

			if found := store.inspectLifecycle(t.Context(), "", 0, nil); !found.IsAnnounced {
				t.Fatalf("the finding is %+v, want an announced expiry", found)
			}
		}
	})
}

func TestAnswerOfAFailedAttemptDeniesNoRules(t *testing.T) {
	withFakeS3(t, func(t *testing.T, s3 *fakeS3) {
		isFirst := true
		found := inspectWith(t, s3, func(r *http.Request, next transportFunc) (*http.Response, error) {
			if !isFirst {
				return nil, io.ErrUnexpectedEOF
			}
			isFirst = false
			answer, err := answerForRules(http.StatusOK, "<LifecycleConfiguration/>")(r, next)
			answer.Body = io.NopCloser(io.MultiReader(answer.Body, iotest.ErrReader(io.ErrUnexpectedEOF)))
			return answer, err
		})

		if found.AreRulesKnown {
			t.Errorf("a broken answer and an outage give %+v, want unknown rules", found)
		}
	})
}

func TestOnlyTheLastAnswerAboutRulesIsCopied(t *testing.T) {
	var answer copiedAnswer
	asking := context.WithValue(t.Context(), answerCopyKey{}, &answer)
	send := func(ctx context.Context, body string) {
		response := &http.Response{Body: io.NopCloser(strings.NewReader(body))}
		copyAnswerIfAsked(httptest.NewRequestWithContext(ctx, http.MethodGet, "/?lifecycle", nil), response)
		must(io.ReadAll(response.Body))
	}

	send(asking, "first")
	send(asking, "second")
	send(t.Context(), "of another caller")

	if got := answer.body.String(); got != "second" {
		t.Errorf("the copy is %q, want the second answer", got)
	}
}
