package scan

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	maxLogSize     = 16 << 10 // the end of a scanner's standard error that is kept
	maxMessageSize = 400      // the part of it that an error quotes
)

// program runs a scanner's executable, one process at a time.
type program struct {
	path    string
	env     []string
	dir     string // private, and removed after the run
	timeout time.Duration
}

// runJSON runs the program, and decodes its short output.
func runJSON[T any](ctx context.Context, p *program, args ...string) (result T, _ error) {
	err := p.run(ctx, nil, args, func(s *stream) error { return s.decode(&result, maxFindingSize) })
	return result, err
}

// run runs the program with further variables, and passes its output to read while that arrives. It ends the program
// as soon as the output passes a limit.
func (p *program) run(ctx context.Context, env, args []string, read func(*stream) error) error {
	// Scanners leave unpacked layers behind, above all when they are killed.
	scratch, err := os.MkdirTemp(p.dir, "tmp")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	name := filepath.Base(p.path)
	ctx, cancel := context.WithTimeoutCause(ctx, p.timeout, fmt.Errorf("%s did not finish within %s; raise --timeout", name, p.timeout))
	defer cancel()
	output, stdout := io.Pipe()
	var readErr error
	var reading sync.WaitGroup
	reading.Go(func() {
		readErr = readReport(output, read)
		if isOverLimit(readErr) {
			cancel()
		}
		output.Close()
	})
	var log tailBuffer
	cmd := exec.CommandContext(ctx, p.path, args...)
	cmd.Env = slices.Concat(p.env, env, []string{"TMPDIR=" + scratch, "TMP=" + scratch})
	cmd.Stdout = stdout
	cmd.Stderr = &log
	cmd.WaitDelay = 10 * time.Second
	killChildrenOnCancel(cmd)
	err = cmd.Run()
	stdout.Close()
	reading.Wait()
	switch {
	case err == nil || isOverLimit(readErr):
		return readErr
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	return fmt.Errorf("%s failed (%w): %s", name, err, log.extractMessage())
}

// tailBuffer keeps the last maxLogSize bytes.
type tailBuffer struct{ data []byte }

func (b *tailBuffer) Write(data []byte) (int, error) {
	b.data = append(b.data, data...)
	b.data = b.data[max(0, len(b.data)-maxLogSize):]
	return len(data), nil
}

// logNoise matches colour codes, and all that precedes the text of the last error.
var logNoise = regexp.MustCompile(`(?s)^.*\s(FATAL|ERROR)\s|\x1b\[[0-9;]*m`)

// extractMessage returns one line with the end of the last error, which is where scanners put the cause.
func (b *tailBuffer) extractMessage() string {
	text := strings.Join(strings.Fields(string(logNoise.ReplaceAll(b.data, nil))), " ")
	if len(text) > maxMessageSize {
		text = "…" + text[len(text)-maxMessageSize:]
	}
	return strings.ToValidUTF8(text, "")
}
