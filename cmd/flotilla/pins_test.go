package main

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestPinCommands adds pins to a node, looks at them and takes them back.
func TestPinCommands(t *testing.T) {
	t.Parallel()
	bin, data := build(t), t.TempDir()
	p := serve(t, bin, "--data", data, "--zone", "home")
	for _, row := range []struct {
		args         string
		code         int
		says, errors string // parts of the output
	}{
		{"list", 0, "ZONE  REPOSITORIES  TAGS  COPIES  PLATFORMS\n", ""},
		{"status", 0, "TIME LEFT", ""},
		{"add --zone home --repo base/** --tag v*", 0, "", ""},
		{"add --zone home --repo base/** --tag v*", 0, "", ""},
		{"status", exitFailed, "home base/**:v*: no image matches", "1 of 1 pins are incomplete"},
		{"add --zone ship --repo app", 0, "", "warning: no member is in zone ship"},
		{"add --zone home --repo base/** --tag v* --copies 2 --platform linux/arm64 --platform linux/amd64", 0, "", "too few members for 2 copies"},
		{"list", 0, "home  base/**       v*    2       linux/amd64,linux/arm64\nship  app           -     1       all\n", ""},
		{"add --zone home --repo app --copies 0", exitUsage, "", "1 or more"},
		{"add --zone home --repo app --copies 10", exitFailed, "", "1 to 9"},
		{"add --zone home --repo app --platform arm", exitFailed, "", "is not a platform"},
		{"list --json", 0, `{"zone":"ship","repo":"app","repository":"app"}`, ""},
		{"status", exitFailed, "ship app: no member is in zone ship", "2 of 2 pins are incomplete"},
		{"status --json", exitFailed, `"holds":false,"why":"no member`, "2 of 2 pins are incomplete"},
		{"remove --zone ship --repo app --tag v1", exitFailed, "", "there is no pin ship app:v1"},
		{"remove --zone ship --repo app", 0, "", ""},
		{"remove --zone home --repo base/** --tag v*", 0, "", ""},
		{"add --zone ship --repo App", exitFailed, "", "lower-case"},
		{"add --zone ship", exitUsage, "", "--repo"},
		{"add --zone shop-* --repo app", exitUsage, "", "a pin is for one zone"},
		{"remove --repo app", exitUsage, "", "--zone"},
		{"add ship app", exitUsage, "", "takes no argument"},
		{"sail", exitUsage, "", "unknown command"},
		{"", 0, "Available Commands:", ""},
	} {
		args := append([]string{"pin"}, strings.Fields(row.args)...)
		if len(args) > 1 && args[1] != "sail" {
			args = append(args, "--server", p.addr, "--secret-file", filepath.Join(data, "mesh.secret"))
		}
		cmd := exec.Command(bin, args...)
		var stderr bytes.Buffer
		cmd.Stderr = &stderr
		out, err := cmd.Output()
		if exitCode(err) != row.code || !strings.Contains(string(out), row.says) || !strings.Contains(stderr.String(), row.errors) {
			t.Errorf("flotilla pin %s: exit code %d, says\n%sand\n%s", row.args, exitCode(err), out, stderr.String())
		}
	}
}

// TestPrintPinsStatus: people see at a glance what is missing, and how long it takes.
func TestPrintPinsStatus(t *testing.T) {
	t.Parallel()
	pin := admin.Pin{Zone: "ship", Repo: "base/**"}
	s := admin.PinsStatus{
		Pins: []admin.PinStatus{
			{Pin: pin, Holds: true, Images: 3, Blobs: 9, Bytes: 50 << 20},
			{Pin: pin, Why: "blobs are missing", Images: 3, Blobs: 9, Bytes: 50 << 20, MissingBlobs: 2, MissingBytes: 4 << 20, TimeToGo: 90 * time.Second},
			{Pin: pin, Why: "blobs are missing", Blobs: 1, Bytes: 7, MissingBlobs: 1, MissingBytes: 7, TimeToGo: time.Millisecond},
			{Pin: pin, Why: "blobs are missing", Blobs: 1, Bytes: 7, MissingBlobs: 1, MissingBytes: 7},
			{Pin: admin.Pin{Zone: "ship", Repo: "zzz"}, Holds: true},
		},
		Failures: []admin.PinFailure{{Pin: pin, Node: "n1", Why: "blobs are missing"}, {Pin: pin, Node: "n2", Why: "the disk is full"}},
		Silent:   []string{"n7"}, Degraded: true,
	}
	var out bytes.Buffer
	if err := printPinsStatus(&out, s); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"yes       3       9      50.0 MiB  -                 -\n",
		"no        3       9      50.0 MiB  2 blobs, 4.0 MiB  1m30s\n",
		"no        0       1      7 B       1 blob, 7 B       1s\n",
		"1 blob, 7 B       unknown\n",
		"ship base/**: n2 could not copy blobs: the disk is full\n",
		"ship zzz: no image matches\n",
		"n7 did not answer",
		"disconnected",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("no %q in\n%s", want, out.String())
		}
	}
	if strings.Contains(out.String(), "blobs are missing") {
		t.Errorf("what the table says is said again:\n%s", out.String())
	}
	if err := checkPinsComplete(s); err == nil || !strings.Contains(err.Error(), "3 of 5") {
		t.Error(err)
	}
	b, err := json.Marshal(s)
	if err != nil || !strings.Contains(string(b), `{"zone":"ship","repo":"base/**","holds":true,"images":3`) {
		t.Errorf("%s, %v", b, err)
	}
}
