package nodecmd

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestStatusShowsWhatTheBucketReplaces(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		bucket   admin.Bucket
		zoneRows int
		want     string
	}{
		{admin.Bucket{}, 0, "3 of each blob\n"},
		{admin.Bucket{Zones: []string{"a"}}, 0, "3 of each unsaved blob; blobs in the bucket are only cached on disks\n"},
		{admin.Bucket{Zones: []string{"a"}}, 2, "only cached on disks in a, where the bucket counts as their copy\n"},
		{admin.Bucket{Zones: []string{"a", "b"}, OutlastsZones: true}, 2, "only cached on disks in a, b; the bucket is declared to survive a zone failure\n"},
		{admin.Bucket{URL: "s3://layers"}, 0, "n1: wrong key\n"},
	} {
		s := admin.Status{Cluster: admin.ClusterStatus{Replicas: 3}, ZoneStatus: make([]admin.ZoneStatus, row.zoneRows)}
		s.Bucket = &admin.BucketStatus{Bucket: row.bucket, Faults: []admin.BucketFault{{Members: []string{"n1"}, Reason: "wrong key"}}}
		var out strings.Builder
		if err := printStatus(&out, s); err != nil || !strings.Contains(out.String(), row.want) {
			t.Errorf("want %q, got %v and\n%s", row.want, err, &out)
		}
	}
}
