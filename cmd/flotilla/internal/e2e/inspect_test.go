package e2e

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// checkInspect signs an image in a repository of its own, and looks at it with inspect, tags and images.
func checkInspect(t *testing.T, l *laptop, addr string) {
	t.Helper()
	pushIndex(t, addr, "signed", "\u00fc", "1.10")
	pushIndex(t, addr, "signed", "other", "1.9")
	var details admin.ImageDetails
	if err := json.Unmarshal([]byte(l.says(nil, "", "inspect", addr+"/signed:1.10", "--json")), &details); err != nil || details.Signed {
		t.Fatalf("%+v %v", details, err)
	}
	pushIndex(t, addr, "signed", "the signature", oci.ReferrersTag(details.Digest)+".sig")
	out := l.says([]string{"attached, not verified", "docker pull " + addr + "/signed@sha256:", "name=\u00fc"}, "", "inspect", "signed@"+cli.ShortDigest(details.Digest))
	_, row, _ := strings.Cut(out, "\nsignature")
	l.says([]string{`"the signature"`}, "", "inspect", "signed:1.10", "--download", strings.Fields(row)[0])
	l.fails("no tag 2; there are: 1.9, 1.10\n", "", "inspect", "signed:2")

	out = l.says([]string{"attached", "1 tag of signatures"}, "", "tags", "signed", "--sort", "name", "--reverse")
	if strings.Contains(out, ".sig") || strings.Index(out, "\n1.10 ") > strings.Index(out, "\n1.9 ") {
		t.Errorf("tags:\n%s", out)
	}
	l.says([]string{`.sig"`, `"signed":true`, `"attachedTo":"sha256:`}, "", "tags", "signed", "--json")
	l.says([]string{"signed  2     1.9"}, "", "images", "signed")
	l.fails("--sort must be one of", "", "images", "--sort", "colour")
}
