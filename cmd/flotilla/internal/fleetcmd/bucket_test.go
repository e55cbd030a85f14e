package fleetcmd

import (
	"errors"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestWhereNamesTheBucket(t *testing.T) {
	found := admin.Whereabouts{
		Parts: []admin.ImagePart{{Kind: "layer", State: admin.PartPlaced, Bucket: admin.BucketReadable}},
		Zones: []admin.ZoneParts{{Zone: "a", Blobs: 1, Of: 1, InBucket: 1}},
	}
	var out strings.Builder
	if err := printWhere(&out, found); err != nil || !strings.HasSuffix(out.String(), "in the bucket\nzone a: complete, with 1 blob in the bucket\n") {
		t.Errorf("%s%v", &out, err)
	}
	for _, fetch := range []bool{false, true} {
		wait := zoneWait{zone: "a", fetch: fetch}
		if err := wait.checkComplete(found); errors.As(err, new(incompleteError)) != fetch {
			t.Errorf("--fetch=%t: %v", fetch, err)
		}
	}
}

func TestBrokenAdvisesNoDeletionWhileTheBucketFails(t *testing.T) {
	list := admin.BrokenList{Images: []admin.BrokenImage{{Repository: "app", Tag: "v1", Unavailable: 1, Restriction: admin.RestrictionBucket}}}
	var out strings.Builder
	const want = "wait for the bucket\nThe mesh's bucket does not supply some blobs now. flotilla status names the cause. If an object stays damaged, push or restore its image.\n"
	if err := printBrokenWithAdvice(&out, list); err != nil || !strings.HasSuffix(out.String(), want) {
		t.Errorf("%s%v", &out, err)
	}
}
