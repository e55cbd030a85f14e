package download

import (
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/ring"
)

func TestImportTrustsOnlyAMemberThatConfirmsItsCopy(t *testing.T) {
	for _, row := range []struct {
		name  string
		other fakeMember
		want  bool
	}{
		{name: "it holds the blob", other: fakeMember{Node: named("other"), blob: goodCopy}, want: true},
		{name: "it lacks the blob", other: fakeMember{Node: named("other")}},
		{name: "it fails", other: fakeMember{Node: named("other"), blob: goodCopy, err: oci.ErrUnavailable}},
		{name: "it is down", other: fakeMember{Node: ring.Node{ID: "other", Down: true}, blob: goodCopy}},
	} {
		runSimulated(t, row.name, func(t *testing.T) {
			m := newFakeMesh(t, row.other, fakeMember{Node: named("frozen"), blob: goodCopy, delay: time.Hour})

			began := time.Now()
			if got := m.isHeldByOtherMember(t.Context(), blobDigest); got != row.want || (got && time.Since(began) > 0) {
				t.Errorf("another member holds the blob: %t, after %v; want %t, and no wait once one does", got, time.Since(began), row.want)
			}
		})
	}
}
