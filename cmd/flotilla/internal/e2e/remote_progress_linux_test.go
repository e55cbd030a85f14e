package e2e

import (
	"bufio"
	"io"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/progress"
)

// TestTerminalShowsProgressOfNode uses a server that answers only after its report has reached the terminal.
func TestTerminalShowsProgressOfNode(t *testing.T) {
	t.Parallel()
	isShown := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w, r, finish := progress.Serve(w, r)
		defer finish(true)
		progress.Begin(r.Context(), "counting\a")
		progress.Set(r.Context(), 1, 4)
		select {
		case <-isShown:
			_, _ = io.WriteString(w, "{}")
		case <-r.Context().Done():
		}
	}))
	defer server.Close()
	screen, tty := terminal(t)
	shown := make(chan string, 1)
	go func() {
		reader := bufio.NewReader(screen)
		bar, _ := reader.ReadString('%')
		close(isShown)
		rest, _ := reader.ReadString('\a')
		shown <- bar + rest
	}()

	cmd := exec.CommandContext(t.Context(), build(t), "images", "--json", "--server", server.URL)
	cmd.Env, cmd.Stderr = append(cmd.Environ(), "TERM=xterm"), tty
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	if _, err := tty.WriteString("\a"); err != nil {
		t.Fatal(err)
	}
	if text := <-shown; !strings.Contains(text, ` 25%  "counting\a"`) || !strings.HasSuffix(text, "\r\x1b[K\a") {
		t.Errorf("the terminal shows %q, want a bar with the quoted step, which is erased at the end", text)
	}
}
