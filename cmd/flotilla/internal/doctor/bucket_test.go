package doctor

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestBucketFindings(t *testing.T) {
	t.Parallel()
	visible := admin.Bucket{URL: "s3://layers"}
	faults := []admin.BucketFault{{Members: []string{"n1"}, Reason: "wrong key"}}
	for want, status := range map[string]admin.BucketStatus{
		"ok all members can read":                {},
		"unknown it is not known whether n2":     {Silent: []string{"n2"}},
		"unknown only administrators":            {Faults: faults},
		"fault n1: wrong key":                    {Bucket: visible, Faults: faults},
		"warning the last attempt to save: full": {Bucket: visible, BucketSaveResult: admin.BucketSaveResult{Failure: "full"}},
	} {
		status.Rules.State = admin.BucketRulesAbsent
		d := doctor{status: admin.Status{Bucket: &status}}
		found := d.checkBucket(t.Context())
		if len(found) != 1 || !strings.HasPrefix(fmt.Sprintf("%s %s", found[0].Result, found[0].Message), want) {
			t.Errorf("got %+v, want %s", found, want)
		}
	}
}

func TestUnknownLifecycleRulesAreNamedWithoutAFault(t *testing.T) {
	t.Parallel()
	for want, rules := range map[string]admin.BucketRules{
		"no save has checked": {},
		"access is denied":    {State: admin.BucketRulesUnknown, Reason: "access is denied"},
	} {
		d := doctor{status: admin.Status{Bucket: &admin.BucketStatus{Rules: rules}}}
		found := d.checkBucket(t.Context())
		if len(found) != 2 || found[1].Result != resultUnknown || !strings.Contains(found[1].Message, want) {
			t.Errorf("the rules %+v give %+v, want a second finding that is unknown, with %q", rules, found, want)
		}
	}
}
