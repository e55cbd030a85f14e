package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

func TestAListWithAnAbsentImageTakesNoTagFromSites(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	file := filepath.Join(t.TempDir(), "images.txt")
	pin := func(images ...string) string {
		c.must(os.WriteFile(file, []byte(strings.Join(images, "\n")), 0o600))
		return "pin add --site shop-* --yes --images " + file
	}
	for _, version := range []string{"v1", "v2"} {
		c.push("lab/a", version)
	}
	c.push("lab/b", "v1")
	c.ok("edge set shop-1 --allow **")

	// A list that only adds may name an image that is pushed later.
	c.ok(pin("lab/a:v1", "lab/b:v1", "lab/later:v1"))
	c.ok("where --site shop-* --wait 1m lab/a:v1")

	c.expect(commands.ExitFailed, pin("lab/a:v3", "lab/b:v1"), "lab/a:v3: ", "--strict=false")
	c.ok("where --site shop-* lab/a:v1")

	c.ok("block add " + nameVersion("lab/b", "v1") + " --reason bad --yes")
	c.ok(pin("lab/a:v2", "lab/b:v1"))
	c.ok("where --site shop-* --wait 1m lab/a:v2")

	c.ok(pin("lab/a:v3") + " --strict=false")
}
