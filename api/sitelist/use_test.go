package sitelist

import (
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestAUseIsWholeOnlyWithTheImagesOfItsHash(t *testing.T) {
	used := Use{Images: []UsedImage{{Repo: "app", Digest: digest.FromString("1")}}}.Limit(1 << 10)
	for name, row := range map[string]struct {
		use  Use
		want bool
	}{
		"with its images": {used, true},
		"only its hash":   {Use{Hash: used.Hash}, false},
		"no image in use": {Use{}.Limit(0), true},
		"an older site":   {Use{}, false},
	} {
		if got := row.use.IsWhole(); got != row.want {
			t.Errorf("%s is whole: %t, want %t", name, got, row.want)
		}
	}
}
