package e2e

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// TestBashCompletion: Tab completes in a shell that lacks the package bash-completion too.
func TestBashCompletion(t *testing.T) {
	t.Parallel()
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("no bash here")
	}
	bin := build(t)
	c := exec.Command(bash, "--norc", "--noprofile", "-c", `source <(flotilla completion bash)
		COMP_WORDS=(flotilla sta) COMP_CWORD=1 COMP_LINE="flotilla sta" COMP_POINT=12 COMP_TYPE=9
		compopt() { :; } # which bash refuses where no Tab was pressed
		__start_flotilla
		echo "${COMPREPLY[@]}"`)
	c.Env = []string{"PATH=" + filepath.Dir(bin) + ":/usr/bin:/bin"}
	if out, err := c.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != "status" {
		t.Errorf("%v: %s", err, out)
	}
}
