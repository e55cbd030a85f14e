package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestEarlierReleasesAreShownWhereverSpaceIsExplained(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	r.ok("pin add --site shop-* --repo pos/** --tag stable --together")
	var releases []string
	for _, letter := range []string{"a", "b", "c", "d"} {
		releases = append(releases, r.pushImage("pos/till", "stable", filler(letter, 1024), ""))
	}
	unreleased := r.pushImage("pos/till", "next", filler("e", 1024), "")
	r.pushImage("pos/till", "next", filler("a", 1024), `,"annotations":{"build":"2"}`)
	r.ok("rm pos/till:next --yes", "flotilla inspect pos/till@")
	r.ok("apply -f " + r.saveFile("mesh.yaml", `retention: [{repositories: ["**"], untagged: 7d}]`))
	r.ok("quota set pos/** 5.5MiB")

	// The newest untagged image is no release, and shares the layer of the first one.
	const kept = "3.0 MiB are earlier releases (3 images), kept for rollbacks; keep-releases is 100; lower it with flotilla settings set keep-releases"
	for _, line := range []string{
		"space", "space --untagged pos/till", "quota list", "gc", "gc --dry-run", "gc --deleted --dry-run",
		"gc --keep-untagged 30d --dry-run", "retention status", "rm --all pos/till --dry-run",
	} {
		r.ok(line, kept)
	}
	for _, line := range []string{"space", "quota list", "gc --dry-run", "retention status", "rm --all pos/till --dry-run"} {
		r.ok(line+" --json", `"earlierReleases":{"images":3,`)
	}
	requireTexts(t, r.offerImage("pos/till", "big", filler("f", 1024), "", 403), kept, "Delete other images")
	for _, page := range []string{"/space", "/space/pos/till", "/retention"} {
		if text := r.browse(page); !strings.Contains(text, kept) {
			t.Errorf("%s does not explain the releases:\n%s", page, text)
		}
	}
	requireTexts(t, r.browse("/images/pos/till"), "3.0 MiB are earlier releases", "<code>"+digest.FromString(releases[3]).Encoded()[:12])

	wantReasons := func(want map[string]string) {
		t.Helper()
		var list admin.UntaggedList
		if err := json.Unmarshal([]byte(r.ok("space --untagged pos/till --json")), &list); err != nil {
			t.Fatal(err)
		}
		images := map[digest.Digest]admin.UntaggedImage{}
		for _, image := range list.Images {
			images[image.Digest] = image
		}
		for manifest, reason := range want {
			image := images[digest.FromString(manifest)]
			if !strings.HasPrefix(image.DescribeRetention(), reason) || image.Retention.IsEarlierRelease == (reason == "will be deleted on") {
				t.Errorf("%s: got %+v, want %q", image.Digest, image.Retention, reason)
			}
		}
	}
	const previous = "previous image of the pinned tag stable"
	const older = "earlier release of the pinned tag stable, while keep-releases is "
	wantReasons(map[string]string{releases[2]: previous, releases[1]: older + "100", releases[0]: older + "100", unreleased: "will be deleted on"})
	r.ok("inspect pos/till@"+digest.FromString(releases[0]).String(), older+"100")

	r.ok("settings", "keep-releases  100 for each pin of sites and 1 for each pin of a zone, by default")
	for _, bad := range []string{"0", "101", "few"} {
		r.no("settings set keep-releases "+bad, "must be a number from 1 to 100")
	}
	r.no("settings set keep-releases 2", "add --yes")
	r.ok("space", kept)
	r.ok("settings set keep-releases 2 --yes", "each pin now keeps 2 earlier releases")
	r.ok("get --all", "keepReleases: 2")
	r.ok("space", "2.0 MiB are earlier releases (2 images), kept for rollbacks; keep-releases is 2")
	wantReasons(map[string]string{releases[2]: previous, releases[1]: older + "2", releases[0]: "will be deleted on"})
	r.ok("settings set keep-releases 3")

	r.ok("rm --untagged pos/till --dry-run --json", `"sparedCount":3`)
	r.ok("rm --untagged pos/till --yes", "deleted 2 untagged images", "3 untagged images will stay", previous, older+"3", "set keep-releases")
	r.ok("rm --untagged pos/till", "has no untagged images to delete")
	r.ok("space", "are earlier releases (3 images)")
	for _, release := range releases[:3] {
		r.ok("rm --yes pos/till@"+digest.FromString(release).String(), "no rollback can return to 1 image of earlier releases")
	}
	if text := r.ok("space"); strings.Contains(text, "earlier releases") {
		t.Errorf("deleted releases are counted:\n%s", text)
	}
}

func TestRetentionAnnouncesWhatStaysOfDueTags(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	r.ok("pin add --site shop-* --repo pos/till --tag stable")
	for _, build := range []string{"a", "b", "c"} {
		r.pushImage("pos/till", "b"+build, filler(build, 1024), "")
		if build != "b" {
			r.ok("tag pos/till:b" + build + " stable")
		}
	}
	file := r.saveFile("mesh.yaml", `retention: [{repositories: ["**"], tags: ["b*"], newest: 1}]`)
	r.ok("apply --confirm-deletions 2 -f "+file, "hold up to 2.0 MiB; of these, 1.0 MiB are earlier releases")
	r.ok("retention status", "hold up to 2.0 MiB.\nOf these, 1.0 MiB are earlier releases")

	// The advice deletes no release.
	r.ok("rm pos/till:b* --yes", "flotilla rm --untagged pos/till")
	r.ok("rm --untagged pos/till --yes", "deleted 1 untagged image", "previous image of the pinned tag stable")
}

func TestEarlierVersionsCountAsReleases(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	r.ok("pin add --site shop-* --repo pos/till --tag v* --newest 1")
	for _, version := range []string{"1", "2", "3"} {
		r.pushImage("pos/till", "v"+version, filler(version, 1024), "")
	}
	r.ok("space pos/till", "2.0 MiB are earlier releases (2 images)")
	r.ok("rm --all pos/till --dry-run", "2.0 MiB are earlier releases (2 images)")

	for _, version := range []string{"a", "b"} {
		list := "pos/pay@" + digest.FromString(r.pushImage("pos/pay", "", filler(version, 1024), "")).String()
		r.ok("pin add --site shop-* --list pay --images " + r.saveFile("images", list))
	}
	r.ok("space --untagged pos/pay", "1.0 MiB are earlier releases (1 image)", "earlier version for a rollback")
}
