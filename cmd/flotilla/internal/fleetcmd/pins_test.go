package fleetcmd

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
)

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
		"yes       3       9      50 MiB  -                 -\n",
		"no        3       9      50 MiB  2 blobs, 4.0 MiB  1m30s\n",
		"no        0       1      7 B     1 blob, 7 B       1s\n",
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
