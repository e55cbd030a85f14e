package retention

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// exampleRules are the second and the fourth rule of the manual's example.
var exampleRules = []string{`{repositories: ["**"], tags: ["v*", latest]}`, `{repositories: ["**"], for: 90d, untagged: 7d}`}

// pushIndex stores an index of the platforms, a second after the last push.
func (m *testMesh) pushIndex(repo string, platforms []digest.Digest, tags ...string) digest.Digest {
	m.Helper()
	index := m.newImage()
	index.MediaType, index.Blobs = m.types.Index, nil
	for _, d := range platforms {
		index.Children = append(index.Children, oci.Descriptor{Digest: d})
	}
	m.advance(time.Second)
	return m.put(repo, index, tags...)
}

// pushRelease returns the digests of a new index, of its platform, and of signatures of both forms on both.
func (m *testMesh) pushRelease(repo string, tags ...string) []digest.Digest {
	m.Helper()
	platform := m.push(repo)
	all := []digest.Digest{m.pushIndex(repo, []digest.Digest{platform}, tags...), platform}
	for _, signed := range all[:2] {
		referrer := m.newImage()
		referrer.Subject = &oci.Descriptor{Digest: signed}
		all = append(all, m.put(repo, referrer), m.push(repo, oci.ReferrersTag(signed)+".sig"))
	}
	return all
}

// expire runs as many expiry passes as an index, its platform and their signatures need.
func (m *testMesh) expire() {
	m.Helper()
	for range 3 {
		m.retry(func() error { _, err := m.leader().Expire(m.Context()); return err })
	}
}

// passDays lets the days go by, with the housekeeping of each.
func (m *testMesh) passDays(days int) {
	m.Helper()
	for range days {
		m.advance(day)
		m.pass()
		m.expire()
	}
}

// wantImages checks that clients get all of the manifests, or that all are deleted.
func (m *testMesh) wantImages(repo string, want bool, manifests ...digest.Digest) {
	m.Helper()
	for i, d := range manifests {
		if stored, err := m.leader().ManifestHere(repo, d); (err == nil) != want || stored.Stale {
			m.Fatalf("on %s, manifest %d of %s is stored: %v, and hidden: %v", m.now().UTC().Format(time.DateOnly), i, repo, err == nil, stored.Stale)
		}
	}
}

// wantNames is wantTags without the tags of attachments.
func (m *testMesh) wantNames(repo, want string) {
	m.Helper()
	var names []string
	for _, tag := range m.tags(repo) {
		if oci.AttachedTo(tag.Name) == "" {
			names = append(names, tag.Name)
		}
	}
	slices.SortFunc(names, oci.CompareTags)
	if strings.Join(names, " ") != want {
		m.Fatalf("on %s, %s has the tags %q, want %q", m.now().UTC().Format(time.DateOnly), repo, names, want)
	}
}

func TestExampleRulesSpareWhatIsNeeded(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(exampleRules...)
		needed := map[string][]digest.Digest{}
		for _, tag := range []string{"v1", "fixed", "pinned", "listed", "pulled", "platform-pulled", "at-site"} {
			needed[tag] = m.pushRelease("app", tag)
		}
		byDigest, unused, unusedDigest := m.pushRelease("app"), m.pushRelease("app", "unused"), m.pushRelease("app")
		m.atSite[needed["at-site"][0]] = true
		for range 20 {
			m.pull("app", needed["pulled"][0])
			m.pull("app", needed["platform-pulled"][1])
			m.pull("app", byDigest[0])
			m.passDays(5)
		}
		m.wantNames("app", "fixed listed pinned platform-pulled pulled v1")
		for _, release := range needed {
			m.wantImages("app", true, release...)
		}
		m.wantImages("app", true, byDigest...)
		m.wantImages("app", false, slices.Concat(unused, unusedDigest)...)
		m.wantState(admin.RetentionActive)

		clear(m.atSite)
		m.passDays(4)
		m.wantImages("app", false, slices.Concat(needed["at-site"], byDigest)...)
	})
}

func TestAgeCountsFromTheLastPull(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.must(m.leader().SetPolicy(t.Context(), metadata.Policy{UntaggedAfter: 10 * day}))
		m.activate(`{repositories: [for], for: 10d}`, `{repositories: [newest], newest: 1}`, `{repositories: [untagged], untagged: 10d}`,
			`{repositories: [ignoring], for: 10d, untagged: 10d, ignore: [pulls]}`)
		tagged, untagged := map[string]digest.Digest{}, map[string]digest.Digest{}
		for _, repo := range []string{"for", "ignoring"} {
			tagged[repo] = m.push(repo, "old")
			m.push(repo, "fixed")
		}
		for _, repo := range []string{"untagged", "ignoring", "setting"} {
			untagged[repo] = m.push(repo)
			m.push(repo, "fixed")
		}
		tagged["newest"] = m.push("newest", "old")
		m.passDays(9)
		for _, images := range []map[string]digest.Digest{tagged, untagged} {
			for repo, d := range images {
				m.pull(repo, d)
			}
		}
		m.push("newest", "new")
		m.passDays(2)
		m.wantNames("ignoring", "fixed")
		m.wantImages("ignoring", false, untagged["ignoring"])
		m.passDays(5)
		m.wantNames("newest", "new old")
		m.passDays(1)
		m.wantNames("newest", "new")
		m.passDays(2)
		m.wantNames("for", "fixed old")
		m.wantImages("untagged", true, untagged["untagged"])
		m.wantImages("setting", true, untagged["setting"])
		m.passDays(2)
		m.wantNames("for", "fixed")
		m.wantImages("untagged", false, untagged["untagged"])
		m.wantImages("setting", false, untagged["setting"])
	})
}

func TestAgeLeavesTheLastImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [scratch], for: 2d, untagged: 1d, ignore: [lastImage]}`, `{repositories: [mixed], tags: ["pr-*"], for: 5d, ignore: [lastImage]}`,
			`{repositories: ["**"], for: 2d, untagged: 1d}`)
		older, last := m.pushRelease("app", "1"), m.pushRelease("app", "2", "2.0")
		olderDigest, lastDigest := m.pushRelease("digests"), m.pushRelease("digests")
		scratch := m.pushRelease("scratch", "1")
		m.push("mixed", "1")
		m.push("mixed", "pr-1")
		m.passDays(10)
		m.wantNames("app", "2 2.0")
		m.wantImages("app", true, last...)
		m.wantImages("app", false, older...)
		m.wantImages("digests", true, lastDigest...)
		m.wantImages("digests", false, olderDigest...)
		m.wantImages("scratch", false, scratch...)
		m.wantNames("mixed", "1")

		m.push("app", "3")
		m.pass()
		m.wantNames("app", "3")
	})
}

// TestSignatureIsNotTheLastImage: cosign leaves an untagged manifest behind whenever it signs an image again.
func TestSignatureIsNotTheLastImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: ["**"], untagged: 1d}`)
		image := m.push("app")
		m.push("app", oci.ReferrersTag(image)+".sig")
		signature := m.push("app", oci.ReferrersTag(image)+".sig")
		m.passDays(4)
		m.wantImages("app", true, image, signature)
	})
}

func TestPlatformsCountWithTheirIndex(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: ["**"], newest: 2}`)
		shared := m.push("shared", "arm")
		for _, version := range []string{"1", "2", "3"} {
			m.pushIndex("app", []digest.Digest{m.push("app", version+"-amd64"), m.push("app", version+"-arm64")}, version)
			m.pushIndex("shared", []digest.Digest{shared, m.push("shared")}, version)
		}
		m.pass()
		m.wantNames("app", "2 2-amd64 2-arm64 3 3-amd64 3-arm64")
		m.wantNames("shared", "2 3 arm")
	})
}

// TestRulesDecideEachTagByItself covers an image with tags of several rules, a promotion of an old image, a push
// that nobody has pulled yet, and the age of an image that has just lost its tag.
func TestRulesDecideEachTagByItself(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], tags: ["env18-*"], newest: 1}`, `{repositories: [app], tags: ["env19-*"], newest: 1}`,
			`{repositories: [app], tags: ["sha-*", "uat"], for: 5d}`, `{repositories: [app], untagged: 3d}`)
		m.push("app", "env18-a")
		m.push("app", "env19-a")
		promoted := m.newImage()
		m.put("app", promoted, "sha-1")
		m.push("app", "sha-2", "dev-ann")
		replaced := m.push("app", "latest")
		m.passDays(4)
		m.put("app", promoted, "uat")
		m.push("app", "latest")
		m.passDays(2)
		m.wantNames("app", "dev-ann env18-a env19-a latest uat")
		m.wantImages("app", true, replaced)

		m.pull("app", m.push("app", "env18-b"))
		m.push("app", "env18-c")
		m.pass()
		m.wantNames("app", "dev-ann env18-b env18-c env19-a latest uat")
	})
}

func TestSignaturesInAnotherRepositoryStayWithTheirImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: ["**"], untagged: 1d}`)
		image, referrer := m.push("app", "v1"), m.newImage()
		referrer.Subject = &oci.Descriptor{Digest: image}
		m.put("sigs", referrer)
		m.passDays(4)
		m.wantImages("sigs", true, referrer.Digest)
		_, err := m.leader().DeleteManifest(t.Context(), "app", image)
		m.must(err)
		m.passDays(1)
		m.wantImages("sigs", false, referrer.Digest)
	})
}

func TestRetentionWaitsForThePullsOfEveryMember(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(`{repositories: [app], for: 2d, untagged: 2d}`, `{repositories: [ci], for: 2d, ignore: [pulls]}`)
		for _, repo := range []string{"app", "ci"} {
			m.push(repo, "old")
			m.push(repo, "fixed")
		}
		untagged := m.push("app")
		m.unreachable = []string{"n7"}
		m.passDays(3)
		m.wantNames("app", "fixed old")
		m.wantImages("app", true, untagged)
		m.wantNames("ci", "fixed")
		m.wantText(m.leader().service.Warnings(), "retention waits for n7")
		m.unreachable = nil
		m.passDays(1)
		m.wantNames("app", "fixed")
		m.wantImages("app", false, untagged)
	})
}

func TestUnmatchedPatternsAreNamed(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.push("app", "v1.0", "latest", "pr-1")
		m.push("other", "nightly")
		_, result, err := m.applyWith(`retention: [{repositories: [app], tags: ["v.*", "pr-*", latest, nightly]}, {repositories: ["**"], for: 90d}]`, settings.ApplyOptions{DryRun: true})
		m.must(err)
		m.wantText(result.Warnings, "in retention rule 1, no tag matches v.* or nightly now")

		_, result, err = m.applyWith(`retention: [{repositories: [app, "othr/**"]}, {repositories: ["**"], for: 90d}]`, settings.ApplyOptions{DryRun: true})
		m.must(err)
		m.wantText(result.Warnings, "no image matches the pattern othr/** now")
	})
}

func TestExplainImage(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		m := newTestMesh(t, 1)
		m.activate(append([]string{`{repositories: [ci], untagged: 7d, ignore: [pulls, lastImage]}`}, exampleRules...)...)
		pinned, ageing, pulled, untagged, atSite := m.pushRelease("app", "pinned"), m.push("app", "1"), m.push("app"), m.push("app"), m.push("app")
		last, lastDigest, ignored := m.push("single", "1"), m.push("digests"), m.push("ci")
		m.atSite[atSite] = true
		m.advance(2 * day)
		m.pull("app", pulled)
		m.pull("ci", ignored)
		m.leader().service.lastSiteImages.Store(nil)
		for _, want := range []struct {
			repo          string
			image         digest.Digest
			reasons, goes string
		}{
			{"app", pinned[0], "[pinned for zone berlin tagged pinned]", "0001-01-01"},
			{"app", pinned[1], fmt.Sprintf("[part of %.19s (pinned for zone berlin) part of %.19[1]s (tagged pinned)]", pinned[0]), "0001-01-01"},
			{"app", ageing, "[tagged 1]", "2030-04-08"},
			{"app", pulled, "[pulled on 2030-01-03]", "2030-01-11"},
			{"app", untagged, "[]", "2030-01-08"},
			{"app", atSite, "[served at a site]", "0001-01-01"},
			{"single", last, "[tagged 1 last image of the repository]", "0001-01-01"},
			{"digests", lastDigest, "[last image of the repository]", "0001-01-01"},
			{"ci", ignored, "[]", "2030-01-08"},
		} {
			got, err := m.leader().service.ExplainImage(t.Context(), want.repo, want.image)
			m.must(err)
			if fmt.Sprint(got.Reasons) != want.reasons || got.Goes.Format(time.DateOnly) != want.goes {
				t.Errorf("got %v and %v, want %s and %s", got.Reasons, got.Goes, want.reasons, want.goes)
			}
		}
	})
}
