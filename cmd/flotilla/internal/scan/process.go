package scan

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	maxReportSize  = 256 << 20
	maxLogSize     = 16 << 10 // the end of a scanner's standard error that is kept
	maxMessageSize = 400      // the part of it that an error quotes
)

var errReportTooLarge = fmt.Errorf("the scanner's report is larger than %d MiB", maxReportSize>>20)

// program runs a scanner's executable, one process at a time.
type program struct {
	path    string
	env     []string
	dir     string // private, and removed after the run
	timeout time.Duration
}

// runJSON runs the program with further variables, and decodes its output.
func runJSON[T any](ctx context.Context, p *program, env []string, args ...string) (result T, _ error) {
	output, err := p.run(ctx, env, args)
	if err != nil {
		return result, err
	}
	return decodeReport[T](output)
}

// readJSON decodes a report that a scanner has written to a file.
func readJSON[T any](file string) (result T, _ error) {
	if info, err := os.Stat(file); err == nil && info.Size() > maxReportSize {
		return result, errReportTooLarge
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return result, err
	}
	return decodeReport[T](text)
}

func decodeReport[T any](text []byte) (result T, _ error) {
	if err := json.Unmarshal(text, &result); err != nil {
		return result, fmt.Errorf("the scanner's report is damaged: %w", err)
	}
	return result, nil
}

func (p *program) run(ctx context.Context, env, args []string) ([]byte, error) {
	// Scanners leave unpacked layers behind, above all when they are killed.
	scratch, err := os.MkdirTemp(p.dir, "tmp")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(scratch)
	name := filepath.Base(p.path)
	ctx, cancel := context.WithTimeoutCause(ctx, p.timeout, fmt.Errorf("%s did not finish within %s; raise --timeout", name, p.timeout))
	defer cancel()
	output := &limitedBuffer{limit: maxReportSize, onOverflow: cancel}
	var log tailBuffer
	cmd := exec.CommandContext(ctx, p.path, args...)
	cmd.Env = slices.Concat(p.env, env, []string{"TMPDIR=" + scratch, "TMP=" + scratch})
	cmd.Stdout = output
	cmd.Stderr = &log
	cmd.WaitDelay = 10 * time.Second
	killChildrenOnCancel(cmd)
	err = cmd.Run()
	switch {
	case output.size > output.limit:
		return nil, errReportTooLarge
	case err != nil && ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil:
		return nil, fmt.Errorf("%s failed (%w): %s", name, err, log.extractMessage())
	}
	return slices.Concat(output.chunks...), nil
}

// limitedBuffer keeps its content in chunks, because a growing slice would need several times the limit.
type limitedBuffer struct {
	chunks     [][]byte
	size       int
	limit      int
	onOverflow func()
}

func (b *limitedBuffer) Write(data []byte) (int, error) {
	b.size += len(data)
	if b.size > b.limit {
		b.onOverflow()
		return 0, io.ErrShortWrite
	}
	b.chunks = append(b.chunks, slices.Clone(data))
	return len(data), nil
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
