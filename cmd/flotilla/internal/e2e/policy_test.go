package e2e

import (
	"strings"
	"testing"
)

// TestPolicyGetAll: --all adds sections, and its output can be applied again in both formats.
func TestPolicyGetAll(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.streams("upstream add registry.example --url http://" + newRegistry(t).addr)
	r.streams("sync add registry.example/app --every 12h")
	if document, _ := r.streams("get"); strings.Contains(document, "syncs") {
		t.Errorf("without --all:\n%s", document)
	}
	for _, line := range []string{"get --all", "policy get --all --json"} {
		document, _ := r.streams(line)
		if !strings.Contains(document, "registry.example/app") {
			t.Errorf("%s lacks the sync:\n%s", line, document)
		}
		if changes, _ := r.streams("apply -f " + r.save("document", document)); changes != "nothing changes\n" {
			t.Errorf("%s, applied again: %s", line, changes)
		}
	}
}
