package e2e

import (
	"strings"
	"testing"
)

func TestSecondDataDirectoryWinsWithWarning(t *testing.T) {
	t.Parallel()
	const warning = "--data disk1 is ignored: a node has only one data directory, and uses disk2"
	l := newLaptop(t, build(t))
	// The other flags end each command before it starts a node.
	for _, command := range []string{"serve --name a/b", "dev --nodes 99", "recover", "config validate"} {
		for second, warns := range map[string]bool{"disk1": false, "disk2": true} {
			if out, _ := l.run("", strings.Fields(command+" --data disk1 --data "+second)...); strings.Contains(out, "is ignored") != warns || (warns && !strings.Contains(out, warning)) {
				t.Errorf("%s with disk1 and %s: %s", command, second, out)
			}
		}
	}
	l.says([]string{"data  disk2"}, "", "config", "validate", "--data", "disk1", "--data", "disk2", "--strict=false")
	l.fails(warning, "", "config", "validate", "--data", "disk1", "--data", "disk2")
}
