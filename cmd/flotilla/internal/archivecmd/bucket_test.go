package archivecmd

import "testing"

func TestBucketStatusFailsWithAnyProblem(t *testing.T) {
	for status, want := range map[string]expectation{
		`{"url": "s3://bucket/a"}`:                             {},
		`{"url": "s3://bucket/a", "problems": ["one"]}`:        {err: "one"},
		`{"url": "s3://bucket/a", "problems": ["one", "two"]}`: {err: "one\ntwo"},
	} {
		node := startNode(t, map[string]string{"GET /bucket": status}, "")

		got := node.execute(t, BucketCommand(), "status")

		want.check(t, got, node)
	}
}
