package commands

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/buildinfo"
)

// TestVersionAsJSON: the answer is one object.
func TestVersionAsJSON(t *testing.T) {
	t.Parallel()
	c := versionCommand()
	var out bytes.Buffer
	c.SetArgs([]string{"--json"})
	c.SetOut(&out)
	if err := c.ExecuteContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	var answer struct{ Version, Platform string }
	if err := json.Unmarshal(out.Bytes(), &answer); err != nil || answer.Version == "" || answer.Platform != buildinfo.Platform {
		t.Errorf("%s: %v", out.Bytes(), err)
	}
}
