package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// AddPasswordStdinFlag adds the flag --password-stdin.
func AddPasswordStdinFlag(c *cobra.Command, stdin *bool) {
	c.Flags().BoolVar(stdin, "password-stdin", false, "read the password from standard input")
}

// ReadPassword reads one line from standard input, or prompts twice on a terminal.
func ReadPassword(c *cobra.Command, stdin bool) (string, error) {
	if stdin {
		return textfile.FirstLine(io.LimitReader(c.InOrStdin(), 1024))
	}
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		return "", NewUsageError(errors.New("no terminal to ask for the password; use --password-stdin"))
	}
	var entered [2]string
	for i, prompt := range []string{"Password: ", "Repeat password: "} {
		fmt.Fprint(c.ErrOrStderr(), prompt)
		line, err := readWithoutEcho(c.Context(), int(os.Stdin.Fd()))
		fmt.Fprintln(c.ErrOrStderr())
		if err != nil {
			return "", err
		}
		entered[i] = line
	}
	if entered[0] != entered[1] {
		return "", NewUsageError(errors.New("the passwords do not match"))
	}
	return entered[0], nil
}

// readWithoutEcho reads a line from a terminal with echo turned off. If ctx ends, it restores the
// terminal and returns. The read cannot be interrupted, so its goroutine lives until the process
// exits.
func readWithoutEcho(ctx context.Context, fd int) (string, error) {
	before, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	var line []byte
	done := make(chan error, 1)
	go func() {
		var err error
		line, err = term.ReadPassword(fd)
		done <- err
	}()
	select {
	case err := <-done:
		return string(line), err
	case <-ctx.Done():
		return "", errors.Join(context.Cause(ctx), term.Restore(fd, before))
	}
}

// NewCancelableReader wraps r in a reader that fails when ctx ends, even if r is a pipe that delivers no
// data. The underlying read of r may then stay blocked until the process exits.
func NewCancelableReader(ctx context.Context, r io.Reader) io.ReadCloser {
	out, in := io.Pipe()
	stop := context.AfterFunc(ctx, func() { in.CloseWithError(context.Cause(ctx)) })
	go func() {
		defer stop()
		_, err := io.Copy(in, r)
		in.CloseWithError(err)
	}()
	return out
}
