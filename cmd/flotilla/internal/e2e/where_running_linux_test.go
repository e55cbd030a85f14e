package e2e

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
)

// reportPod tells a site without accounts that its only machine runs version v1 of pos/till.
func (c *releaseCentre) reportPod(site *releaseCentre, state string) {
	image := admin.RunningImage{Name: site.addr + "/" + nameVersion("pos/till", "v1"), State: state, Pod: "pos/till-1"}
	report := admin.MachineReport{Machine: "till", Verdict: admin.MachineUsesMesh, Images: []admin.RunningImage{image}}
	c.must(client.New(client.Config{Server: "http://" + site.addr}).ReportMachine(c.Context(), report))
}

func TestPipelineWaitsForPodsAndOperatorFindsBlockedOnes(t *testing.T) {
	t.Parallel()
	c := newReleaseCentre(t, 1)
	site := c.startSite("shop-2", "pos/**")
	c.release("111")
	c.awaitSites(2, 0)
	const gate = "where pos/till:stable --site shop-* --running"
	c.reportPod(site, admin.ContainerUnready)
	c.awaitOutput("edge show shop-2", "in sync; pods: unready")
	c.ok("edge show shop-2", "pods: sha256:.*a container is not ready in pod pos/till-1 on till")
	c.expect(commands.ExitFailed, gate+" --percent 50", "complete at 2 of 2", "running at 0 sites, not ready at 1, unknown at 1",
		"shop-2: unready; a container is not ready in pod pos/till-1 on till",
		"shop-1: unknown; no mirror agent", "is running at 0 of 2 sites; --percent 50 needs 1")

	c.reportPod(site, admin.ContainerReady)
	line := gate + " --percent 50 --wait 1m --server http://ci:" + pipelineSecret + "@" + c.addr
	asRobot := runArguments(t, nil, strings.Fields(line))
	if asRobot.code != 0 || !strings.Contains(asRobot.stdout, "running at 1 site, unknown at 1") || strings.Contains(asRobot.stdout, "shop-") {
		t.Errorf("the gate as a robot: %+v, want success with counts and without names", asRobot)
	}
	c.expect(commands.ExitFailed, gate, `is running at 1 of 2 sites\n`)
	c.ok("releases", "current; running at 1 site, unknown at 1")
	c.expect(commands.ExitUsage, gate+" --staged", "cannot be used with")
	c.expect(commands.ExitUsage, "where pos/till:stable --running", "needs --site")

	const artifact = `{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","artifactType":"application/x-deploy","manifests":[]}`
	if status, body := c.send(http.MethodPut, "/v2/pos/deploy/manifests/v1", artifact); status != http.StatusCreated {
		t.Fatalf("the push of an artifact: %d %s", status, body)
	}
	c.expect(commands.ExitFailed, fmt.Sprintf("where pos/deploy@%s --site * --running --wait 1h", digest.FromString(artifact)), "never runs")

	c.ok("block add " + nameVersion("pos/till", "v1") + " --reason bad")
	c.awaitOutput("block list", `(?s)RUNNING AT.* bad 1 site, unknown at 1 site.*no mirror agent.*STILL RUNNING AT.*shop-2.* in pod pos/till-1 on till`)
	c.expect(commands.ExitFailed, "status", "health .*blocked", "A blocked image still runs at shop-2")
	c.expect(commands.ExitFailed, "status --json", `"health": ?"[^"]*blocked`, "blocked-running")
	c.ok("status --node-only")
	c.addViewer()
	c.wantOnPage("/", "Health: not ok")
	c.ok("edge list", "running images that are blocked: 1")
	c.ok("edge show shop-2", "blocked but running: sha256:")
	site.expect(commands.ExitFailed, "machines", `BLOCKED DIGEST`, "in pod pos/till-1 on till", "1 running image is blocked")
	site.ok("block list", "this mesh", "till machine .* in pod pos/till-1 on till")
}
