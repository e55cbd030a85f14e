package cli

import (
	"os"
	"testing"
)

func TestRefusedSavedLoginIsAskedForAgainAtATerminal(t *testing.T) {
	terminal, err := os.Open("/dev/ptmx")
	if err != nil {
		t.Skipf("no terminal can be made: %v", err)
	}
	defer terminal.Close()
	f := newLoginFixture(t)
	f.stdin = terminal

	f.check(LoginCommand(), loginCase{
		before:   onlyLogin("http://PLAIN", savedLogin{Account: "ann", Password: "stale"}),
		sent:     []string{"PLAIN ann:stale"},
		warnings: []string{"the saved login of ann failed"},
		err:      "--username is required", // the prompt reads the input of the process, which is no terminal
	})
}

func TestLoginFailsIfItCannotBeSaved(t *testing.T) {
	f := newLoginFixture(t)
	t.Setenv("HOME", "")
	t.Setenv("XDG_CONFIG_HOME", "")

	out, _, err := f.run(LoginCommand(), asAnn)

	if err == nil || out != "" {
		t.Errorf("a login without a home directory prints %q and returns %v, want only an error", out, err)
	}
}
