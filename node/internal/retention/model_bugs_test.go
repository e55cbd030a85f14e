package retention

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

// plantedBug makes the mesh behave as a faulty implementation would. Each sets want and one other field.
type plantedBug struct {
	want string // part of the failure that the model must report

	onEntry       func(*model, *metadata.SettingsMark, *metadata.Deletion) // changes a log entry of a pass
	onExpiry      func(*metadata.ExpiryRules)
	untaggedLimit time.Duration
	ignoresSites  bool
	alsoIgnores   string                      // a reason to stay that no rule of the mesh respects
	afterExpiry   func(m *model, repo string) // deletes what a faulty expiry would have
}

// TestModelFindsPlantedBugs expects the model to notice wrong deletions of tags, manifests, attachments and blobs.
func TestModelFindsPlantedBugs(t *testing.T) {
	if testing.Short() {
		t.Skip("takes thousands of steps")
	}
	t.Parallel()
	for name, bug := range map[string]plantedBug{
		"newer images are not checked": {want: "was removed", onEntry: func(_ *model, _ *metadata.SettingsMark, d *metadata.Deletion) { d.Kept = nil }},
		"the revision of the rules is not checked": {want: "was removed", onEntry: func(m *model, mark *metadata.SettingsMark, _ *metadata.Deletion) {
			*mark, _ = m.leader().MarkSettings(m.Context())
		}},
		"an image goes with its tag": {want: "a tag needs it", onEntry: func(_ *model, _ *metadata.SettingsMark, d *metadata.Deletion) {
			d.Manifests = append(d.Manifests, d.Tags[0].Digest)
		}},
		"a signature goes with a tag of its image": {want: "exists: false, but its image: true", onEntry: addSignatureTag},
		"a signature outlasts its image": {want: "exists: true, but its image: false", onExpiry: func(r *metadata.ExpiryRules) {
			r.IsTagProtected = func(_, _ string) bool { return true }
		}},
		"the images of sites expire":        {want: "expired too early", ignoresSites: true},
		"no reason keeps an untagged image": {want: "has expired", onExpiry: func(r *metadata.ExpiryRules) { r.IsHeld = nil }},
		"untagged images expire early":      {want: "expired too early", untaggedLimit: time.Hour},
		"pulls do not count":                {want: "was removed", alsoIgnores: "pulls"},
		"pins do not count":                 {want: "bulk", alsoIgnores: "repositoryPins"},
		"the last image goes":               {want: unprotectedRepo, alsoIgnores: "lastImage"},
		"platforms count as untagged":       {want: "a tag needs it", afterExpiry: deleteParts(false)},
		"referrers count as untagged":       {want: "a tag needs it", afterExpiry: deleteParts(true)},
		"shared blobs go with an image":     {want: "lacks a blob", afterExpiry: unlinkBlobsOfExpired},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				m := newModel(t, 1, 1)
				m.bug, m.onExpiry, m.untaggedLimit, m.ignoresSites = bug, bug.onExpiry, bug.untaggedLimit, bug.ignoresSites
				if err := m.run(3000); err == nil || !strings.Contains(err.Error(), bug.want) {
					t.Fatalf("got %v, want %q", err, bug.want)
				} else {
					t.Log(err)
				}
			})
		})
	}
}

func addSignatureTag(m *model, _ *metadata.SettingsMark, d *metadata.Deletion) {
	if signature, _ := m.leader().TagHere(d.Repo, oci.ReferrersTag(d.Tags[0].Digest)+".sig"); signature.Digest != "" {
		d.Tags = append(slices.Clone(d.Tags), signature)
	}
}

// deleteParts returns a bug that deletes the referrers, or else the platforms, of a tagged image, if they have no tag.
func deleteParts(ofReferrers bool) func(*model, string) {
	return func(m *model, repo string) {
		r := m.repos[repo]
		needed, tags := r.needed(), slices.Collect(maps.Values(r.tags))
		for d, manifest := range r.manifests {
			hasTag := slices.ContainsFunc(tags, func(tag modelTag) bool { return tag.digest == d })
			if needed[d] && !hasTag && (manifest.Subject != nil) == ofReferrers {
				_, _ = m.leader().DeleteManifest(m.Context(), repo, d) // the model tells whether it is gone
			}
		}
	}
}

func unlinkBlobsOfExpired(m *model, repo string) {
	for d, manifest := range m.repos[repo].manifests {
		if m.hasManifest(repo, d) {
			continue
		}
		for _, b := range manifest.Blobs {
			_, _ = m.leader().UnlinkBlob(m.Context(), repo, b.Digest) // a shared one may be gone already
		}
	}
}
