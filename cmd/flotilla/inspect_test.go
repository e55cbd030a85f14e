package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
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

// TestInspectEscapes: no text of an image reaches the terminal as a control character, in any output.
func TestInspectEscapes(t *testing.T) {
	t.Parallel()
	const evil = "<b>\x1b[2J\u009b\u202e\r\x7f\U000e0001"
	pairs, file := map[string]string{evil: evil}, admin.ImageFile{MediaType: evil, Name: evil, PredicateType: evil, Kind: evil}
	details := admin.ImageDetails{
		ArtifactType: evil, Annotations: pairs, Platforms: []admin.PlatformImage{{Platform: "windows/amd64", OSVersion: evil}},
		Config: &admin.ImageConfig{Entrypoint: []string{evil}, Command: []string{evil}, User: evil, WorkingDir: evil, Ports: []string{evil}, Env: []string{evil}, Labels: pairs},
		Layers: []admin.ImageLayer{{Command: evil}}, Files: []admin.ImageFile{file}, Attachments: []admin.Attachment{{Files: []admin.ImageFile{file}}},
	}
	var text, encoded, content strings.Builder
	for out, err := range map[*strings.Builder]error{
		&text: printImageDetails(&text, details), &encoded: cli.PrintJSON(&encoded, details), &content: copyEscaped(&content, strings.NewReader(evil)),
	} {
		if err != nil || strings.ContainsAny(out.String(), "\x1b\u009b\u202e\r\x7f\U000e0001") || !strings.Contains(out.String(), `[2J\u009b\u202e`) {
			t.Errorf("%v: %q", err, out)
		}
	}
	var decoded admin.ImageDetails
	if err := json.Unmarshal([]byte(encoded.String()), &decoded); err != nil || fmt.Sprint(decoded.Config) != fmt.Sprint(details.Config) {
		t.Errorf("the JSON has other values: %+v %v", decoded.Config, err)
	}
}
