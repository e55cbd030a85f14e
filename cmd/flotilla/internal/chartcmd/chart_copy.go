package chartcmd

import (
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func copyProgramCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "copy-program FILE",
		Short: "Copy this program, so that a container of another image can run it",
		Args:  cli.OneArgument("file"),
		RunE: func(_ *cobra.Command, args []string) error {
			if err := copyOwnExecutable(args[0]); err != nil {
				return fmt.Errorf("copy the program: %w", err)
			}
			return nil
		},
	}
}

// copyOwnExecutable overwrites path, because Kubernetes may run an init container twice.
func copyOwnExecutable(path string) error {
	source, err := openOwnExecutable()
	if err != nil {
		return err
	}
	defer source.Close()
	target, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return errors.Join(err, target.Close())
}

func openOwnExecutable() (*os.File, error) {
	path, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return os.Open(path)
}
