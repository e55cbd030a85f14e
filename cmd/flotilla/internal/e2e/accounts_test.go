package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// streams runs a command line as the operator, and returns its two outputs separately.
func (r registry) streams(line string) (stdout, stderr string) {
	r.t.Helper()
	var out, errOut strings.Builder
	cmd := exec.Command(r.bin, append(strings.Fields(line), "--secret-file", r.secret)...)
	cmd.Dir, cmd.Env, cmd.Stdin, cmd.Stdout, cmd.Stderr = r.dir, r.environ, strings.NewReader("a long password"), &out, &errOut
	if err := cmd.Run(); err != nil {
		r.t.Fatalf("%s: %v: %s", line, err, &errOut)
	}
	return out.String(), errOut.String()
}

// TestOnlyTheFlagMakesAnAdministrator also checks the hint for a first account that is none.
func TestOnlyTheFlagMakesAnAdministrator(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	for _, line := range []string{"robot add first", "user add first --password-stdin", "robot add first --admin"} {
		kind := strings.Fields(line)[0]
		wantsAdmin := strings.HasSuffix(line, "--admin")

		stdout, stderr := r.streams(line + " --json")

		var made admin.MadeAccount
		if err := json.Unmarshal([]byte(stdout), &made); err != nil || made.Account.Admin != wantsAdmin {
			t.Errorf("%s printed %s (%v), want an administrator: %t", line, stdout, err, wantsAdmin)
		}
		if strings.Contains(stderr, "flotilla "+kind+" update NAME --admin") == wantsAdmin {
			t.Errorf("%s warned %q, want a hint only without --admin", line, stderr)
		}
		r.streams(kind + " remove first --yes")
	}

	r.streams("user add ann --password-stdin")
	if _, stderr := r.streams("robot add second"); stderr != "" {
		t.Errorf("the second account: %s", stderr)
	}
}

func TestAccountUpdate(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.streams("robot add first --admin")
	r.streams("user add ann --password-stdin")
	for _, row := range [][2]string{
		{"user update ann --admin", "ann is an administrator\n"},
		{"robot update first --admin=false", "first is an ordinary account\n"},
	} {
		if stdout, _ := r.streams(row[0]); stdout != row[1] {
			t.Errorf("%s: %q", row[0], stdout)
		}
	}
	if stdout, _ := r.streams("robot list --json"); strings.Contains(stdout, "true") {
		t.Errorf("the robot is still an administrator: %s", stdout)
	}
}

// TestAccountsNamedLikeActors: such an account has only the rights that rules give it, and the history and
// the audit log tell it from the mesh's own actor.
func TestAccountsNamedLikeActors(t *testing.T) {
	t.Parallel()
	audit := filepath.Join(t.TempDir(), "audit.log")
	r := newRegistry(t, "--audit-log", audit)
	r.push(indexOf("one"), "v1")
	r.streams("user add root --admin --password-stdin")
	for _, name := range []string{"operator", "retention", "site-list"} {
		if _, stderr := r.streams("user add --password-stdin " + name); !strings.Contains(stderr, "call this account account:"+name) {
			t.Errorf("user add %s does not warn: %s", name, stderr)
		}
		r.ok("login --password-stdin --user " + name)
		r.no("user list", name+" ")
		r.no("tag app:v1 "+name, name+" ")
		r.streams("apply -f " + r.save("rules.yaml", "rules: [{who: ["+name+"], repositories: [app], allow: [pull, push, list]}]"))
		r.ok("tag app:v1 " + name)
		r.ok("history --json app:"+name, `"account":"account:`+name+`"`)
		await(t, "the audit log", func() error {
			if text, _ := os.ReadFile(audit); !strings.Contains(string(text), `"account":"account:`+name+`"`) {
				return fmt.Errorf("it lacks account:%s: %s", name, text)
			}
			return nil
		})
	}
	r.streams("tag app:v1 v2")
	r.ok("history --json app:v2", `"account":"operator"`)
}
