package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/sigstoretest"
)

// requireExportApplies applies both forms of the whole document, which must change nothing.
func (r registry) requireExportApplies() {
	r.t.Helper()
	for _, export := range []string{"get --all", "get --all --json"} {
		said := r.ok("apply -f " + r.save("exported", r.ok(export)))
		if strings.Contains(said, "+ ") || strings.Contains(said, "warning") {
			r.t.Errorf("applying the output of %s: %.500s", export, said)
		}
	}
}

func TestLargeDocumentOfLists(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	var images strings.Builder
	for i := range 712 {
		fmt.Fprintf(&images, "rancher/mirrored-%s-%d:v1.2.3\n", strings.Repeat("x", 60), i)
	}
	for i := range 5 {
		r.ok(fmt.Sprintf("pin add --site plant%d-* --list rancher-%[1]d --images %s", i, r.save("images.txt", images.String())))
	}
	r.requireExportApplies()
}

func TestLargeDocumentOfSigners(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	document := "signers:\n"
	for i := range 64 {
		document += fmt.Sprintf("  - {name: s%d, issuer: %q, subject: ann@acme.example, trustedRootFrom: {file: root.json}}\n", i, keylessIssuer)
	}
	saveRoot := func(padding int) {
		r.save("root.json", strings.Replace(sigstoretest.New().TrustedRoot(), "log.test", "log.test/"+strings.Repeat("x", padding), 1))
	}
	saveRoot(35 << 10)
	r.ok("apply -f "+r.save("mesh.yaml", document), "signer: s63")
	r.requireExportApplies()
	saveRoot(65 << 10)
	r.no("apply --dry-run -f "+r.save("mesh.yaml", document), "in several steps")
}

func TestLargeDocumentBeyondTheLimitsNamesItsLargestSection(t *testing.T) {
	t.Parallel()
	r := asOperator(t)
	for _, entries := range []string{"- " + strings.Repeat("x", 16<<20), strings.Repeat("- x\n", 600_000)} {
		r.no("apply -f "+r.save("mesh.yaml", "rules: []\nsitePins:\n"+entries+"\npins: []"), "its largest section is sitePins")
	}
}
