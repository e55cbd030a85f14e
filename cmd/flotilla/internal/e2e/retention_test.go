package e2e

import (
	"os"
	"path/filepath"
	"testing"
)

func TestRetentionCommands(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	for _, tag := range []string{"v1", "pr-1", "pr-2", "pr-3"} {
		r.push(indexOf(tag), tag)
	}
	const document = `
immutable: [{repositories: [app], tags: ["v*"]}]
retention: [{repositories: ["**"], newest: 2}]
`
	if err := os.WriteFile(filepath.Join(r.dir, "mesh.yaml"), []byte(document), 0o600); err != nil {
		t.Fatal(err)
	}
	secret := " --secret-file " + r.secret
	r.ok("retention status", "no retention rules")
	r.ok("apply -f mesh.yaml --dry-run"+secret, "+ retention: **: keep the newest 2", "1 of 4 tags in 1 repository", "would be deleted: app:pr-1")
	r.no("apply -f mesh.yaml"+secret, "--confirm-deletions 1")
	r.ok("apply -f mesh.yaml --confirm-deletions 1" + secret)
	r.ok("get --all"+secret, "newest: 2")
	r.ok("retention status", "app:pr-1", "Eligible for deletion: 1 of 4 tags")
	r.ok("tags app", "RETENTION", "2nd newest (the rule keeps 2), rule 1", "immutable", "eligible for deletion")
	r.no("retention confirm 3"+secret, "not 3")
	r.ok("retention confirm 1"+secret, "may remove 1 tag")
}
