package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestCentreShowsWhatAShipUses(t *testing.T) {
	t.Parallel()
	centre, ship := asOperator(t), asOperator(t)
	old := centre.pushImage("pos/till", "v1", "old", "")
	centre.pushImage("pos/till", "v2", "new", "")
	centre.ok("user add root --admin --password-stdin")
	centre.ok("edge add ship --allow pos/**")
	centre.ok("pin add --site ship --repo pos/till --tag v2")
	ship.ok("bundle trust --allow pos/** " + centre.ok("bundle key"))
	for name, selection := range map[string]string{"own": "--site ship", "extra": "--repo pos/till --tag v1"} {
		centre.ok("bundle export " + selection + " " + filepath.Join(centre.dir, name))
		ship.ok("bundle import " + filepath.Join(centre.dir, name))
	}
	ship.wantImage("pos/till", "v1", old, "old")
	ship.wantImage("crew/wiki", "v1", ship.pushImage("crew/wiki", "v1", "wiki", ""), "wiki")
	centre.ok("edge show ship", "unknown whether other images are in use: it has not reported yet")

	inventory := ship.ok("bundle inventory")
	if strings.Contains(inventory, "crew/wiki") {
		t.Errorf("the inventory names a repository of the ship: %s", inventory)
	}
	centre.ok("bundle report " + centre.saveFile("inventory.json", inventory))
	centre.ok("edge show ship", "pos/till@"+digest.FromString(old).String()+", recently pulled or run")
	centre.ok("block add pos/till@" + digest.FromString(old).String() + " --reason test")
	centre.ok("edge show ship", "recently pulled or run, BLOCKED")
}

func TestFailedExportNamesTheImage(t *testing.T) {
	t.Parallel()
	centre := asOperator(t)
	for _, name := range []string{"first", "second", "third"} {
		centre.pushImage("pos/"+name, "v1", name, "")
	}
	if err := os.Remove(centre.blobFile("second")); err != nil {
		t.Fatal(err)
	}
	centre.no("bundle export --repo pos/** "+filepath.Join(centre.dir, "bundle"), "pos/second:v1")
}
