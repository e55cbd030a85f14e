package mirror

import (
	"errors"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A copy may end long after the upstream's answer was judged, so the move itself checks the age again.
func TestTagMovesOnlyToAnImageOfAge(t *testing.T) {
	const minAge = time.Minute
	ownTag := func(m *loneMirror) string { return oci.ReferrersTag(m.encodeImage("ab").Manifest.Digest) }
	signatureTag := func(m *loneMirror) string { return oci.ReferrersTag(m.encodeImage("xy").Manifest.Digest) + ".sig" }
	named := func(tag string) func(*loneMirror) string { return func(*loneMirror) string { return tag } }

	for _, row := range []struct {
		name string
		tag  func(*loneMirror) string
		seen string // the image that the upstream has named for the time age
		age  time.Duration
		want error
	}{
		{"of age", named("v"), "cd", minAge, nil},
		{"too young", named("v"), "cd", minAge - time.Second, errOvertaken},
		{"another image is of age", named("v"), "ef", minAge, errOvertaken},
		{"moved back", named("v"), "ab", minAge, errOvertaken},
		{"immutable", named("fixed"), "cd", minAge, errOvertaken},
		{"a signature", signatureTag, "cd", 0, nil},
		{"named after its old image", ownTag, "cd", 0, errOvertaken},
	} {
		runWithMirror(t, row.name, func(m *loneMirror) {
			tag := reference{mirroredRepo, row.tag(m)}
			old := m.putManifest(mirroredRepo, m.encodeImage("ab"), tag.name)
			m.setUpstream(admin.Upstream{MinAge: minAge})
			client := m.clientOf(mirroredRepo)

			_, err := client.decideOnAge(m.t.Context(), tagAnswer{tag: tag, stored: old, atUpstream: m.encodeImage(row.seen).Manifest.Digest})
			m.check(err)
			time.Sleep(row.age)
			if err := client.moveTag(m.t.Context(), tag, old, m.encodeImage("cd")); !errors.Is(err, row.want) {
				m.t.Errorf("the move gives %v, want %v", err, row.want)
			}
		})
	}
}
