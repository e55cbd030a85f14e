package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

func (r registry) saveFile(name, content string) string {
	r.t.Helper()
	path := filepath.Join(r.dir, name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		r.t.Fatal(err)
	}
	return path
}

func TestShipHasAStateOnBoardAndAtTheCentre(t *testing.T) {
	t.Parallel()
	centre, ship := asOperator(t), asOperator(t)
	centre.pushImage("pos/till", "stable", "till", "")
	centre.ok("user add root --admin --password-stdin")
	centre.ok("edge add ship-3 --allow pos/**")
	centre.ok("pin add --site ship-3 --repo pos/**")
	centre.ok("pin status", "ship-3 pos/**", "1 site: 1 pending")
	ship.ok("bundle trust --allow pos/** " + centre.ok("bundle key"))
	ship.no("edge status", "follows no centre")
	lost, second, third := filepath.Join(centre.dir, "b1"), filepath.Join(centre.dir, "b2"), filepath.Join(centre.dir, "b3")
	centre.ok("bundle export --site ship-3 " + lost)
	centre.ok("bundle export --site ship-3 --have " + lost + " " + second)
	carryInventory := func() string { return centre.saveFile("inventory.json", ship.ok("bundle inventory")) }

	ship.no("bundle import "+second, "")
	ship.no("edge status", "the site is failing")
	ship.ok("status", "this site is failing: pos/till:stable")
	centre.ok("bundle export --site ship-3 --have " + carryInventory() + " " + third)
	centre.ok("edge show ship-3", "failing", "out of sync, 4 B missing")

	ship.ok("bundle import " + third)
	ship.ok("edge status", "ship-3", "1 of 1 desired tags are in sync")
	if status := ship.ok("status"); strings.Contains(status, "this site") {
		t.Error(status)
	}
	centre.no("bundle report --site ship-4 "+carryInventory(), "is from the site")
	centre.ok("bundle report "+carryInventory(), "ship-3 is complete")
	centre.ok("where pos/till:stable --site ship-3", "1 of 1")

	if err := os.Remove(ship.blobFile("till")); err != nil {
		t.Fatal(err)
	}
	centre.ok("bundle report --json "+carryInventory(), `"state":"failing"`)
}

func TestPinsAndBundlesFromAFileOfImageNames(t *testing.T) {
	t.Parallel()
	centre, ship := asOperator(t), asOperator(t)
	till, pay := centre.pushImage("pos/till", "v1", "till", ""), centre.pushImage("pos/pay", "", "pay", "")
	attach := func(kind string) string {
		return centre.pushImage("pos/pay", "", kind, `,"artifactType":"application/`+kind+`","subject":`+describeContent(oci.TypeImage, pay))
	}
	signature, sbom := attach("signature"), attach("spdx")
	sum := func(manifest string) string { return digest.FromString(manifest).String() }
	text := "# from the cluster\r\n\r\n" + centre.addr + "/pos/till:v1@" + sum(till) + "\r\npos/pay@" + sum(pay) + " # untagged\r\n"
	for i := range 400 {
		text += fmt.Sprintf("pos/later-%d:v1\r\n", i)
	}
	file := centre.saveFile("images.txt", "\xff\xfe"+strings.Join(strings.Split(text, ""), "\x00")+"\x00")

	centre.ok("user add root --admin --password-stdin")
	centre.ok("upstream add docker.io --offline --url http://" + ship.addr)
	centre.ok("pin add --site * --images "+centre.saveFile("short.txt", "nginx\npos/new"), "does not have: docker.io/library/nginx:latest, pos/new:latest")
	centre.ok("pin add --zone default --images "+file, "is missing 400 of")
	centre.ok("pin list", "list images.txt", "402 images")
	centre.ok("apply --dry-run -f "+centre.saveFile("mesh.yaml", centre.ok("get --all")), "nothing changes")
	centre.no("pin status", "400 of 402 pins are incomplete")
	centre.ok("pin remove --zone default --list images.txt")
	centre.ok("pin add --zone default --repo pos/pay@" + sum(pay))
	centre.ok("pin status --json", `"blobs":3`)
	centre.no("pin add --zone default --images "+centre.saveFile("bad.txt", "a\nb c"), "line 2")

	folder := filepath.Join(centre.dir, "b1")
	centre.no("bundle export --images "+file+" "+folder, "nothing was written")
	centre.ok("bundle export --strict=false --attachments signature --images "+file+" "+folder, "no image pos/later-0:v1")
	ship.ok("bundle trust --allow pos/** " + centre.ok("bundle key"))
	ship.ok("bundle import " + folder)
	ship.ok("edge status", "3 of 3 desired tags are in sync")
	ship.wantImage("pos/till", "v1", till, "till")
	ship.wantImage("pos/pay", sum(pay), pay, "pay")
	ship.wantImage("pos/pay", sum(signature), signature, "signature")
	ship.request(http.MethodGet, "pos/pay/manifests/"+sum(sbom), "", "", http.StatusNotFound)
	centre.ok("bundle export b2 --dry-run --strict --repo pos/pay@"+sum(pay), "1 tag and 3 blobs")
}
