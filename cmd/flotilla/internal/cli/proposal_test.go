package cli

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// submitPin proposes a pin to a node that answers dry runs with the given status and body, and accepts each real
// change. It returns the paths of all requests and the command's output.
func submitPin(t *testing.T, confirm Confirmation, status int, body string) (paths []string, output string, err error) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		paths = append(paths, r.URL.Path)
		if !strings.HasPrefix(r.URL.Path, admin.DryRunPrefix) {
			_, _ = io.WriteString(w, "{}")
			return
		}
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}))

	c := &cobra.Command{SilenceErrors: true, SilenceUsage: true}
	c.RunE = func(c *cobra.Command, _ []string) error {
		send := func(mesh *client.Client) (admin.PinChange, error) { return mesh.AddPin(c.Context(), admin.Pin{}) }
		_, err := Proposal[admin.PinChange]{Send: send}.Submit(c, confirm, false)
		return err
	}
	new(Remote).AddFlags(c)

	var out strings.Builder
	c.SetIn(strings.NewReader(""))
	c.SetOut(&out)
	c.SetErr(&out)
	c.SetArgs([]string{"--server", "http://ann:password@" + server.Listener.Addr().String(), "--secret-file", ""})
	err = c.ExecuteContext(t.Context())

	// Close waits for the handlers, which write paths.
	server.Close()
	return paths, out.String(), err
}

func TestProposalAlwaysSendsItsDryRunFirst(t *testing.T) {
	const dryRun, change = "/flotilla/v1/dry-run/pins", "/flotilla/v1/pins"
	const noRoute = `{"errors": [{"code": "UNSUPPORTED", "message": "no such endpoint"}]}`
	const refusal = `{"errors": [{"code": "DENIED", "message": "the node refuses"}]}`

	for name, confirm := range map[string]Confirmation{
		"a script":  {},
		"--yes":     {Yes: true},
		"--dry-run": {DryRun: true},
	} {
		t.Run(name, func(t *testing.T) {
			paths, _, err := submitPin(t, confirm, http.StatusNotFound, noRoute)
			if !IsUnknownRoute(err) || !slices.Equal(paths, []string{dryRun}) {
				t.Errorf("a node without dry runs gets %q, with %v; want only the dry run to fail", paths, err)
			}

			paths, _, err = submitPin(t, confirm, http.StatusForbidden, refusal)
			if client.StatusCode(err) != http.StatusForbidden || !slices.Equal(paths, []string{dryRun}) {
				t.Errorf("a node that refuses gets %q, with %v; want only the dry run to fail", paths, err)
			}

			wantPaths := []string{dryRun, change}
			var wantErr error
			if confirm.DryRun {
				wantPaths = []string{dryRun}
				wantErr = ErrNotConfirmed
			}
			paths, output, err := submitPin(t, confirm, http.StatusOK, `{"warnings": ["of the dry run"]}`)
			if !errors.Is(err, wantErr) || !slices.Equal(paths, wantPaths) {
				t.Errorf("a node that accepts gets %q, with %v; want %q and %v", paths, err, wantPaths, wantErr)
			}
			if strings.Contains(output, "of the dry run") != confirm.DryRun {
				t.Errorf("the output is %q, want the warnings of the dry run only with --dry-run", output)
			}
		})
	}
}
