package retention

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func (m *testMesh) wantTagTime(repo, name string, want time.Time) {
	m.Helper()
	tag, err := m.leader().TagHere(repo, name)
	m.must(err)
	if tag.Set.Sub(want).Abs() > time.Millisecond {
		m.Errorf("%s:%s is from %v, want %v", repo, name, tag.Set, want)
	}
}

func TestMigratedTagsGetBuildTimesOnlyIfAllArePlausible(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		earliest := time.Date(2013, 1, 1, 0, 0, 0, 0, time.UTC)
		lastYear := m.now().Add(-365 * day)
		for repo, built := range map[string]time.Time{"plausible": earliest, "early": earliest.Add(-1), "future": m.now().Add(day), "unknown": {}} {
			first := m.push(repo, "1")
			m.built[first] = built
			m.built[m.push(repo, "2")] = lastYear
			want := m.now()
			if repo == "plausible" {
				want = lastYear
			}
			m.push(repo, oci.ReferrersTag(first)+".sig")
			copiedBy := m.leader().LogTime()
			m.built[m.push(repo, "pushed")] = lastYear
			pushed := m.now()
			m.advance(time.Minute)
			s := m.newService()
			s.cfg.BuildTime = func(_ context.Context, in string, d digest.Digest) (time.Time, error) {
				_, err := m.leader().ManifestHere(in, d)
				return m.built[d], err
			}
			m.must(s.DateMigratedTags(m.Context(), repo, copiedBy, oci.CompareTags))
			m.wantTagTime(repo, "2", want)
			m.wantTagTime(repo, "pushed", pushed)
		}
	})
}

func TestMigratedTagsMayExceedOneEntry(t *testing.T) {
	runOnOneNode(t, func(m *testMesh) {
		built := m.now().Add(-day)
		for tags := range slices.Chunk(listNumbered("v", metadata.MaxTagsAtOnce+1), 64) {
			m.built[m.push("app", tags...)] = built
		}

		m.takeOver("app")

		m.wantTagTime("app", "v0", built)
	})
}
