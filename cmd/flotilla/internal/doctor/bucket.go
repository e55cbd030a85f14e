package doctor

import (
	"context"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// checkBucket adds the causes to the warnings of checkMesh. It reports what the nodes find with their own keys and routes,
// because clients never contact the bucket.
func (d *doctor) checkBucket(context.Context) (found []finding) {
	b := d.status.Bucket
	if b == nil {
		return nil
	}
	if b.URL == "" && (b.IsFailing() || b.Failure != "") {
		return one(unknown("only administrators and auditors see why the bucket or its saves fail"))
	}
	for _, f := range b.Faults {
		found = append(found, fault("bucket-failing", "%s: %.1000s", cli.FormatShortList(f.Members), f.Reason).
			withRemedy("correct the section bucket with flotilla apply, the AWS_* variables of these nodes, or the bucket's server"))
	}
	if b.Failure != "" {
		found = append(found, warning("bucket-saves", "the last attempt to save: %.1000s", b.Failure).
			withRemedy("remove that cause where flotilla bucket save runs"))
	}
	if len(b.Silent) > 0 {
		found = append(found, unknown("it is not known whether %s can read the bucket", cli.FormatShortList(b.Silent)))
	}
	if len(found) == 0 {
		found = one(passed("all members can read the bucket: %s", b.DescribeUsage()))
	}
	if b.Rules.IsUnknown() {
		found = append(found, unknown("the bucket's lifecycle is %.1000s", b.Rules.Describe()))
	}
	return found
}
