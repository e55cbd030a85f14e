package e2e

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/nodecmd"
)

// devFleetRun is a `flotilla dev` with sites that a test starts several times on the same data and ports.
type devFleetRun struct {
	dev
	siteAddrs []string
}

func newDevFleetRun(t *testing.T, sites int) *devFleetRun {
	const firstSite = nodecmd.DevSitePortOffset / nodecmd.DevPortStep
	addrs := reserveDevPorts(t, firstSite+sites)
	return &devFleetRun{dev: dev{bin: build(t), data: t.TempDir(), addrs: addrs}, siteAddrs: addrs[firstSite:]}
}

func (f *devFleetRun) start(t *testing.T, args ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*nodecmd.DevEnrolTimeout)
	cmd := exec.CommandContext(ctx, f.bin, append([]string{"dev", "--data", f.data, "--listen", f.addrs[0]}, args...)...)
	cmd.Stderr = &f.log
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	t.Cleanup(func() { cancel(); _ = cmd.Wait() })
	if err != nil {
		t.Fatal(err)
	}
	f.cmd = cmd
	f.says = bufio.NewScanner(out)
	f.until(t, "Ctrl-C")
}

func (f *devFleetRun) interrupt(t *testing.T) {
	t.Helper()
	if err := errors.Join(f.cmd.Process.Signal(os.Interrupt), f.cmd.Wait()); err != nil {
		t.Fatalf("%v\n%s", err, &f.log)
	}
}

// release moves both sample services to a version, and waits until all sites serve it.
func (f *devFleetRun) release(t *testing.T, version string) {
	t.Helper()
	f.want(t, 0, "", 0, "tag", "pos/till:"+version, "pos/pay:"+version, "stable")
	f.want(t, 0, "complete at 2 of 2 sites", 0, "where", "pos/till:stable", "--site", "*", "--wait", patience.String())
}

func pullSampleManifest(t *testing.T, addr, tag string) string {
	t.Helper()
	resp, err := http.Get("http://" + addr + "/v2/pos/till/manifests/" + tag)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("pos/till:%s at %s: %s, %v: %s", tag, addr, resp.Status, err, body)
	}
	return string(body)
}

func TestDevSites(t *testing.T) {
	t.Parallel()
	f := newDevFleetRun(t, 2)
	f.start(t, "--sites", "2", "--samples")
	f.want(t, 0, "2 sites: 2 empty", 0, "edge", "list")
	password, err := os.ReadFile(filepath.Join(f.data, "admin.password"))
	if err != nil {
		t.Fatal(err)
	}
	administrator := client.New(client.Config{Server: "http://" + f.addrs[0], Account: "admin", Password: strings.TrimSpace(string(password))})
	if _, err := administrator.Site(t.Context(), "shop-2"); err != nil {
		t.Errorf("the administrator's password does not work: %v", err)
	}

	f.want(t, 0, "", 0, "pin", "add", "--site", "shop-*", "--repo", "pos/**", "--tag", "stable", "--together")
	const received = `flotilla_zone_bytes_total{cause="pull",from="outside",to="default"}`
	f.release(t, "v1")
	whole := figure(t, f.siteAddrs[1], received)
	f.release(t, "v2")
	if update := figure(t, f.siteAddrs[1], received) - whole; whole < 4<<20 || update <= 0 || update > whole/20 {
		t.Errorf("the first release took %.0f bytes and the update %.0f; want 4 MiB, and at most 5 %% of that", whole, update)
	}
	released := pullSampleManifest(t, f.addrs[2], "v2") // without a login
	f.interrupt(t)

	f.start(t, "--sites", "2", "--without-centre")
	f.want(t, 1, "", 0, "status")
	if served := pullSampleManifest(t, f.siteAddrs[1], "stable"); served != released {
		t.Errorf("without its centre, the site serves\n%s\nwant\n%s", served, released)
	}
	f.interrupt(t)

	// The first site continues with its credential, and the second enrols again.
	if err := os.RemoveAll(filepath.Join(f.data, "shop-2")); err != nil {
		t.Fatal(err)
	}
	f.start(t, "--sites", "2", "--samples")
	f.release(t, "v1")
	f.interrupt(t)
}

func TestDevSamplesKeepMovedTagsAndBlocks(t *testing.T) {
	t.Parallel()
	f := newDevFleetRun(t, 0)
	f.start(t, "--nodes", "1", "--samples")
	f.want(t, 0, "", 0, "tag", "pos/pay:v1", "pos/till:v1")
	moved := pullSampleManifest(t, f.addrs[0], "v1")
	bad := digest.FromString(pullSampleManifest(t, f.addrs[0], "v2"))
	f.want(t, 0, "is blocked", 0, "block", "add", "pos/till@"+bad.String(), "--reason", "corrupts receipts")
	f.interrupt(t)

	f.start(t, "--nodes", "1", "--samples")
	f.want(t, 0, "corrupts receipts", 0, "block", "list")
	if served := pullSampleManifest(t, f.addrs[0], "v1"); served != moved {
		t.Errorf("after a restart, the moved tag names\n%s\nwant\n%s", served, moved)
	}
}

func TestDevSitesKeepAnEarlierPolicy(t *testing.T) {
	t.Parallel()
	f := newDevFleetRun(t, 1)
	policy := filepath.Join(t.TempDir(), "policy.yaml")
	if err := os.WriteFile(policy, []byte(`anonymous: {pull: ["public/**"]}`), 0o644); err != nil {
		t.Fatal(err)
	}
	f.start(t, "--nodes", "1")
	f.want(t, 0, "", 0, "apply", "-f", policy)
	f.interrupt(t)

	f.start(t, "--nodes", "1", "--sites", "1")
	f.want(t, 0, "public/**", 0, "get")
	f.want(t, 0, "1 site: 1 empty", 0, "edge", "list")
}
