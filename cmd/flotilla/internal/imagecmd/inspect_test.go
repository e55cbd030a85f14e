package imagecmd

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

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
