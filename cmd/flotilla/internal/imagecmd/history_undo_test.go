package imagecmd

import (
	"slices"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestHistoryUndoesTheDeletionOfABlob(t *testing.T) {
	t.Parallel()
	var changes []admin.TagChange
	for _, fate := range []string{"", admin.ImageDeleted, admin.ImageGone} {
		changes = append(changes, admin.TagChange{Change: admin.ChangeBlobDeleted, Repository: "app", Before: digest.FromString(fate), BeforeIs: fate})
	}
	if got := collectUndoAdvice(changes, nil).commands; !slices.Equal(got, []string{"undelete app@" + changes[1].Before.String()}) {
		t.Errorf("to undo: %q", got)
	}
}
