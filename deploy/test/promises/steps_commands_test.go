//go:build linux && amd64

package promises

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/node"
)

// commands have an exit code that claims something. IMAGE and ZONE stand for the step's arguments.
var commands = map[string]string{
	"status":     "status",
	"pins":       "pin status",
	"syncs":      "sync status",
	"machines":   "machines",
	"blocks":     "block list",
	"trust":      "edge trust show",
	"where-zone": "where IMAGE --zone ZONE --wait 1s",
	"where-site": "where IMAGE --site shop --wait 1s",
	"staged":     "where IMAGE --site shop --staged --wait 1s",
	"backup":     "backup --incremental --keep 1 backups",
}

// buildProgram returns the path of the command flotilla.
func buildProgram(t *testing.T) string {
	t.Helper()
	if path := os.Getenv("FLOTILLA"); path != "" {
		return path
	}
	path := filepath.Join(t.TempDir(), "flotilla")
	if output, err := exec.CommandContext(t.Context(), "go", "build", "-o", path, "../../../cmd/flotilla").CombinedOutput(); err != nil {
		t.Fatalf("build flotilla: %v\n%s", err, output)
	}
	return path
}

// runCommand runs flotilla in the world's folder, with the mesh's secret.
func (w *world) runCommand(ctx context.Context, m *machine, line string) error {
	variables, stop := w.actAsOperator(m)
	defer stop()
	return w.runCommandWith(ctx, m, variables, line)
}

// actAsOperator returns the variables of a command that uses the mesh's secret. A command's clock does not leap, so after a
// leap they name a proxy that replaces its token, until stop.
func (w *world) actAsOperator(m *machine) (variables []string, stop func()) {
	variables = []string{"FLOTILLA_SECRET_FILE=" + m.SecretFile}
	if w.ahead == 0 {
		return variables, func() {}
	}

	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Transport: &http.Transport{DisableKeepAlives: true},
		Rewrite: func(r *httputil.ProxyRequest) {
			token, _ := node.OperatorToken(m.SecretFile, w.now()) // without one, the node refuses
			r.SetURL(&url.URL{Scheme: "http", Host: m.publicAddr()})
			r.Out.Header.Set("Authorization", "Bearer "+token)
		},
		ErrorHandler: func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) },
	})
	return append(variables, "FLOTILLA_SERVER="+proxy.URL), proxy.Close
}

// prepareCommand adds variables, and has the robot's password as its input. A saved login also works after days have passed.
func (w *world) prepareCommand(ctx context.Context, m *machine, variables []string, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, w.program, strings.Fields(line)...)
	cmd.Dir = w.dir
	cmd.Env = append([]string{"HOME=" + w.dir, "FLOTILLA_SERVER=" + m.registry.url}, variables...)
	cmd.Stdin = strings.NewReader(m.registry.password)
	return cmd
}

func (w *world) runCommandWith(ctx context.Context, m *machine, variables []string, line string) error {
	cmd := w.prepareCommand(ctx, m, variables, line)
	output, err := cmd.CombinedOutput()
	lastWords := string(output[max(0, len(output)-200):])
	switch {
	case err == nil:
		return nil
	case cmd.ProcessState.ExitCode() == 1:
		return &denial{claimExitCode, lastWords}
	}
	return fmt.Errorf("flotilla %s: %w: %s", line, err, lastWords)
}

// checkCommand takes effect if the command how exits with 0. A script puts it beside the check of the same claim.
func (w *world) checkCommand(ctx context.Context, s step) error {
	line, isKnown := commands[s.how]
	if !isKnown {
		return fmt.Errorf("%w: there is no command %q", errStuck, s.how)
	}
	m := w.nodeAt(s.at)
	err := w.runCommand(ctx, m, strings.NewReplacer("IMAGE", s.repo+":"+s.tag, "ZONE", m.Zone).Replace(line))
	if err == nil {
		w.tally.add(string(claimExitCode), 0, 1)
	}
	return err
}

// restoreRepository is "flotilla restore --repo" from the directory of the command "backup".
func (w *world) restoreRepository(ctx context.Context, s step) error {
	return w.runCommand(ctx, w.nodeAt(s.at), "restore --yes backups --repo "+s.repo)
}
