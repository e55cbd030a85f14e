package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestApplyWithReferences sets up a mesh from files, and edits what get prints.
func TestApplyWithReferences(t *testing.T) {
	t.Parallel()
	const robotSecret = "7f3a9c1e5b8d2046e9c7"
	r := newRegistry(t)
	r.environ = append(r.environ, "CI_SECRET="+robotSecret)
	if err := os.Mkdir(filepath.Join(r.dir, "etc"), 0o700); err != nil {
		t.Fatal(err)
	}
	r.save("etc/ann", "\uFEFFa long password\r\n")
	r.save("etc/mesh.yaml", `accounts: [{name: ann, admin: true, passwordFrom: {file: ann}}]
robots: [{name: ci, secretFrom: {env: CI_SECRET}, expires: 2999-01-31}]
`)
	if changes, _ := r.streams("apply -f etc/mesh.yaml"); changes != "+ user: ann, administrator, with a new password\n+ robot: ci, expires 2999-01-31T00:00:00Z, with a new secret\n" {
		t.Errorf("changes: %s", changes)
	}
	exported, _ := r.streams("get --all")
	edited := r.save("edited.yaml", strings.Replace(exported, "keepUntagged: forever", "keepUntagged: 30d", 1))
	for _, want := range []string{"- setting: keepUntagged forever\n+ setting: keepUntagged 30d\n", "nothing changes\n"} {
		if changes, _ := r.streams("apply -f " + edited); changes != want {
			t.Errorf("the edited document changes %q, want %q", changes, want)
		}
	}
	asJSON, _ := r.streams("get --all --json")
	for _, file := range []string{"etc/mesh.yaml", r.save("mesh.json", asJSON)} {
		if changes, _ := r.streams("apply -f " + file); changes != "nothing changes\n" {
			t.Errorf("%s changes %s", file, changes)
		}
	}
	asAnn := " --server http://ann:a%20long%20password@" + r.addr
	r.no("apply -f "+r.save("bad.yaml", "rules:\n  - who: [*]\n")+asAnn, `bad.yaml: invalid document: line 2: put text that begins with * or & in quotes`)

	r.no("robot add weak --secret-stdin"+asAnn, "16 to 72")
	for _, line := range []string{"robot add deploy --admin --secret-stdin", "robot rotate deploy --secret-stdin"} {
		secret := robotSecret + strings.Fields(line)[1]
		if out, err := r.run(secret+"\n", strings.Fields(line+asAnn)...); err != nil || strings.Contains(out, secret) {
			t.Fatalf("%s: %v: %s", line, err, out)
		}
		r.ok("robot list --server http://deploy:"+secret+"@"+r.addr, "deploy")
	}
	r.fails("is empty", "\n", strings.Fields("robot rotate deploy --secret-stdin"+asAnn)...)
}

func TestPublishedSchemaIsCurrent(t *testing.T) {
	t.Parallel()
	published, err := os.ReadFile("../../../../deploy/mesh.schema.json")
	if err != nil {
		t.Fatal(err)
	}
	l := newLaptop(t, build(t))
	l.says([]string{`"openapi": "3.1.0"`}, "", "schema", "--openapi")
	if printed := l.says([]string{"secretFrom"}, "", "schema"); printed != string(published) {
		t.Error("the schema is outdated: go run ./cmd/flotilla schema > deploy/mesh.schema.json")
	}
}
