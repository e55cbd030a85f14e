package e2e

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

func TestNodeServesAndStopsWhileItsLogIsNotRead(t *testing.T) {
	t.Parallel()
	bin := build(t)
	addr := reservePort(t)
	unread, log, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer unread.Close()
	defer log.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	node := exec.CommandContext(ctx, bin, "serve", "--data", t.TempDir(), "--listen", addr, "--peer-listen", "127.0.0.1:0", "--gossip-listen", "127.0.0.1:0")
	node.Stderr = log
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	await(t, "dropped lines", func() error {
		for range 1000 {
			resp, err := http.Get("http://" + addr + "/v2/" + strings.Repeat("x", 200) + "/tags/list")
			if err != nil {
				return err
			}
			_, _ = io.Copy(io.Discard, resp.Body)
			resp.Body.Close()
		}
		if figure(t, addr, "flotilla_log_dropped_lines_total") == 0 {
			return errors.New("the queue still has room")
		}
		return nil
	})
	push(t, addr, []byte("a layer"))
	await(t, "the warning", func() error {
		if status, _ := output(t, bin, "status", "--server", addr, "--json"); !strings.Contains(status, `"log-stalled"`) {
			return errors.New(status)
		}
		return nil
	})
	if err := errors.Join(node.Process.Signal(syscall.SIGTERM), node.Wait()); err != nil {
		t.Errorf("the node did not stop in good order: %v", err)
	}
}
