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
		d := doctor{status: admin.Status{Bucket: &status}}
		found := d.checkBucket(t.Context())
		if len(found) != 1 || !strings.HasPrefix(fmt.Sprintf("%s %s", found[0].Result, found[0].Message), want) {
			t.Errorf("got %+v, want %s", found, want)
		}
	}
}
