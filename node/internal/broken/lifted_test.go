package broken

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestARemovedBlockNamesTheTagsOfItsRecall(t *testing.T) {
	t.Parallel()
	const recalled = "a1+b1 a2+b2 recall:a2"
	for _, row := range []struct {
		name, script string
		mirrored     string // the repositories
		want         []string
	}{
		{"pushed tags", recalled, "", []string{"images of a:stable, b:stable;"}},
		{"a mirrored tag among them", recalled, "b", []string{"images of a:stable;", "b:stable will follow the upstream"}},
		{"only mirrored tags", recalled, "ab", nil},
		{"a fix was released", recalled + " a3+b3", "b", nil},
		{"a later recall is in force", "a0+b0 " + recalled + " recall:b1", "b", nil},
		{"no rollback", "a1+b1 a2+b2 block:a2", "", nil},
	} {
		t.Run(row.name, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				l := newReleaseLab(t, metadata.FeatureLevel, row.script)
				l.IsMirrored = func(repo string) bool { return strings.Contains(row.mirrored, repo) }
				var lifted admin.Block
				lifted.Digest = l.digests["a2"]
				delete(l.isBlocked, lifted.Digest)
				got := l.DescribeLiftedRecall(lifted)
				if len(got) != len(row.want) {
					t.Fatalf("got %q, want %q", got, row.want)
				}
				for i, want := range row.want {
					if !strings.Contains(got[i], want) {
						t.Errorf("got %q, want %q", got[i], want)
					}
				}
			})
		})
	}
}
