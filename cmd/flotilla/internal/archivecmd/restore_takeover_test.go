package archivecmd

import (
	"encoding/json"
	"net/http/httptest"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/archive"
	"github.com/flotilla-registry/flotilla/internal/test/fakes3"
	"github.com/flotilla-registry/flotilla/metadata/state"
)

const bucketURL = "s3://bucket/a"

// startBucket serves the files at bucketURL, and replaces the user's AWS variables with those of that server.
func startBucket(t *testing.T, directory files) *fakes3.Server {
	bucket := fakes3.New()
	for name, content := range directory {
		bucket.Objects["a/"+name] = fakes3.Object{Body: []byte(content), Modified: time.Now()}
	}
	server := httptest.NewServer(bucket)
	t.Cleanup(server.Close)

	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_ENDPOINT_URL", server.URL)
	t.Setenv("AWS_REGION", "test")
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	return bucket
}

func TestTakeOverChangesTheMarkerOnlyAfterAllChecks(t *testing.T) {
	whole := directoryOf(map[string]records{older: linking(), newest: linking("layer").withSaves(older, newest)})
	incomplete := directoryOf(map[string]records{newest: linking("gone")})
	withClone := directoryOf(map[string]records{older: linking(), newest: linking("layer").withSaves(newest)})
	withLastCopy := directoryOf(map[string]records{newest: linking()})
	withLastCopy["snapshots/"+newest+"/info.json"] = `{"lastCopies": ["` + digest.FromString("layer").String() + `"]}`
	withoutBlobs := directoryOf(map[string]records{newest: linking("gone").withImage("gone")})
	withoutBlobs["snapshots/"+newest+"/info.json"] = `{"metadataOnly": true}`
	status := admin.BucketStatus{Mesh: "new"}
	takenOver := expectation{change: fullRestore, body: `"url":"` + bucketURL, says: "The mesh serves 1 blob (5 B)|bucket save --watch", omits: "would|warning"}

	for name, row := range map[string]struct {
		directory      files
		flags, refused string
		want           expectation
	}{
		"confirmed":            {whole, "--yes", "", takenOver},
		"without blobs":        {withoutBlobs, "--yes", "", expectation{err: "has no blobs"}},
		"preview":              {whole, "--zones east", "", expectation{err: notConfirmed, says: "(zones: east)|" + newest + " holds", omits: "checks only"}},
		"preview in JSON":      {whole, "--json", "", expectation{err: notConfirmed}},
		"a last copy":          {withLastCopy, "--yes", "", expectation{change: fullRestore, body: `"unlinked":["sha256:`}},
		"incomplete":           {incomplete, "--yes", "", expectation{err: "--allow-incomplete"}},
		"an unreadable bucket": {whole, "--yes", bucketCheck, expectation{err: "the node refuses"}},
		"a mesh in use":        {whole, "--yes", restoreCheck, expectation{err: "the node refuses"}},
		"a failed restore":     {whole, "--yes", fullRestore, expectation{change: fullRestore, err: "the node refuses", omits: "serves"}},
		"a clone":              {withClone, "--yes", "", expectation{err: "has not made " + older}},
		"a chosen snapshot":    {withClone, "--yes --snapshot " + newest, "", takenOver},
		"some repositories":    {whole, "--yes --repo app", "", expectation{err: "restores all repositories"}},
	} {
		t.Run(name, func(t *testing.T) {
			bucket := startBucket(t, row.directory)
			node := startNode(t, map[string]string{"GET /bucket": string(must(json.Marshal(status)))}, row.refused)

			got := node.execute(t, RestoreCommand(), append(strings.Fields(row.flags), "--take-over", bucketURL)...)

			row.want.check(t, got, node)
			wantOwner := `"old"`
			if row.want.change != "" {
				wantOwner = `"new"`
			}

			bucket.Lock()
			defer bucket.Unlock()
			if marker := string(bucket.Objects["a/"+markerFile].Body); !strings.Contains(marker, wantOwner) {
				t.Errorf("the command left the marker %s, want the mesh %s", marker, wantOwner)
			}
			if len(bucket.Objects) != len(row.directory) {
				t.Errorf("the command left %d objects, want %d and no lock", len(bucket.Objects), len(row.directory))
			}
		})
	}
}

func TestRestoreWarnsOfAClone(t *testing.T) {
	directory := directoryOf(map[string]records{oldest: linking(), older: linking(), newest: linking().withSaves(newest)})
	node := startNode(t, nil, "")

	got := node.execute(t, RestoreCommand(), directory.write(t), "--yes")

	expectation{change: fullRestore, says: "has not made " + older + " " + oldest}.check(t, got, node)
}

func TestPreviewNamesArchivedObjects(t *testing.T) {
	bucket := startBucket(t, directoryOf(map[string]records{older: linking(), newest: linking("layer")}))
	bucket.Lock()
	for _, key := range []string{"a/" + blobFile("layer"), "a/snapshots/" + older + "/catalogue"} {
		object := bucket.Objects[key]
		object.Class = "GLACIER"
		bucket.Objects[key] = object
	}
	bucket.Unlock()
	node := startNode(t, nil, "")

	got := node.execute(t, RestoreCommand(), bucketURL)

	want := expectation{err: notConfirmed, says: "the rest of the directory has 1 object|" + newest + " has 1 object|thawed 1 archived object"}
	want.check(t, got, node)
}

func TestTakeOverFlagsAreRefusedInOtherRestores(t *testing.T) {
	folder := directoryOf(map[string]records{newest: linking("layer")}).write(t)
	for flag, wantErr := range map[string]string{
		"--take-over":              "needs s3://",
		"--zones=east":             "--zones needs --take-over",
		"--outlasts-zones":         "--outlasts-zones needs --take-over",
		"--s3-encryption=AES256":   "--s3-encryption needs --take-over",
		"--s3-encryption-key-id=k": "--s3-encryption-key-id needs --take-over",
	} {
		node := startNode(t, nil, "")

		got := node.execute(t, RestoreCommand(), folder, "--yes", flag)

		expectation{err: wantErr}.check(t, got, node)
	}
}

func TestTakeOverPlansTheSectionOfTheBucket(t *testing.T) {
	east := []string{"east"}
	west := []string{"west"}
	for name, row := range map[string]struct {
		flags     string
		old       admin.Bucket // in the snapshot
		isCurrent bool         // the mesh already has this bucket, with the zone "west"
		want      admin.Bucket // without the URL
	}{
		"defaults": {},
		"as in the snapshot": {
			old:  admin.Bucket{Zones: east, OutlastsZones: true, InstanceRole: true},
			want: admin.Bucket{Zones: east, OutlastsZones: true, InstanceRole: true},
		},
		"other zones do not inherit the statement": {
			flags: "--zones west",
			old:   admin.Bucket{Zones: east, OutlastsZones: true},
			want:  admin.Bucket{Zones: west},
		},
		"no zones": {
			flags: "--zones=",
			old:   admin.Bucket{Zones: east},
			want:  admin.Bucket{Zones: []string{}},
		},
		"all flags": {
			flags: "--zones west --outlasts-zones --s3-instance-role --s3-url-style path",
			want:  admin.Bucket{Zones: west, OutlastsZones: true, InstanceRole: true, URLStyle: "path"},
		},
		"as in the mesh": {
			old:       admin.Bucket{Zones: east, OutlastsZones: true},
			isCurrent: true,
			want:      admin.Bucket{Zones: west},
		},
	} {
		t.Run(name, func(t *testing.T) {
			// The store is on a disk, so that no credentials are looked up.
			metadata := linking().withSetting(state.BucketSettingPrefix+"old", string(must(json.Marshal(row.old))))
			store := archive.NewDiskStore(directoryOf(map[string]records{newest: metadata}).write(t))
			snapshot := must(archive.OpenSnapshot(t.Context(), store, ""))

			current := admin.Bucket{URL: "s3://bucket/other", Zones: west}
			want := row.want
			want.URL = store.String()
			if row.isCurrent {
				current.URL = want.URL
			} else {
				environment := archive.DescribeBucket(want.URL)
				want.Endpoint = environment.Endpoint
				want.Region = environment.Region
			}

			var o restoreOptions
			o.Server = startNode(t, map[string]string{"GET /bucket": string(must(json.Marshal(current)))}, "").url
			c := &cobra.Command{}
			c.SetContext(t.Context())
			o.addStoreFlags(c)
			o.addTakeOverFlags(c)
			must(0, c.ParseFlags(strings.Fields(row.flags+" --take-over")))
			must(0, o.checkTakeOverFlags(c, bucketURL))

			got, _, err := o.planTakeOver(c, store, snapshot)

			if err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("the plan is %#v, %v; want %#v", got, err, want)
			}
		})
	}
}
