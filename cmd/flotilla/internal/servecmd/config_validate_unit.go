package servecmd

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/systemd"
	"github.com/flotilla-registry/flotilla/node"
)

// loadUnitAndSetItsEnv returns the installed systemd unit if that unit reads envFile, and otherwise nil. It
// also copies the unit's environment variables into this process, except for variables that already have a
// value.
func loadUnitAndSetItsEnv(envFile string) systemd.Unit {
	unit := systemd.LoadUnit("flotilla.service")
	if !unit.ReadsEnvironmentFile(envFile) {
		return nil
	}
	for _, variable := range slices.Backward(unit["Environment"]) { // the last assignment wins
		// Only systemd can expand a specifier such as %d.
		if name, value, _ := strings.Cut(variable, "="); os.Getenv(name) == "" && !strings.Contains(strings.TrimSuffix(value, "%"), "%") {
			_ = os.Setenv(name, value)
		}
	}
	return unit
}

// checkFilesAsService checks the files that cfg names as the systemd service would see them: from the unit's
// working directory, against the unit's sandbox and, if root runs the command, as the unit's user.
func checkFilesAsService(cfg node.Config, unit systemd.Unit) error {
	_ = os.Chdir(unit.Value("WorkingDirectory")) // it may not exist before the first start
	errs := []error{checkSandbox(cfg, unit)}
	var toBeCreated []string
	for _, dir := range unit.ManagedDirs() {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			toBeCreated = append(toBeCreated, dir)
		}
	}
	isServiceUser, err := cli.SwitchToUser(unit.Value("User"), append(unit["Group"], unit["SupplementaryGroups"]...))
	if err != nil {
		return err
	}
	for _, err := range splitErrors(cfg.CheckFiles()) {
		var file *fs.PathError
		switch {
		case errors.As(err, &file) && file.Op == "write" && systemd.IsWithin(file.Path, toBeCreated...):
		case errors.As(err, &file) && file.Op == "write" && errors.Is(err, fs.ErrPermission) && !isServiceUser:
		case isServiceUser:
			errs = append(errs, explainPermissionError(err))
		default:
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// checkSandbox returns an error for each path that the unit hides, or does not let the node write.
func checkSandbox(cfg node.Config, unit systemd.Unit) error {
	var errs []error
	for _, p := range cfg.Paths() {
		path := p.Path
		if !filepath.IsAbs(path) {
			path = filepath.Join("/", unit.Value("WorkingDirectory"), path)
		}
		if directive, isHidden := unit.IsHidden(path); isHidden {
			errs = append(errs, fmt.Errorf(`--%s %s: the systemd unit hides this path with %s=; choose another, or change that with "systemctl edit flotilla"`, p.Flag, p.Path, directive))
		} else if p.IsWritten && unit.IsReadOnly(path) {
			errs = append(errs, fmt.Errorf("--%s %s: %s", p.Flag, p.Path, readWritePathsAdvice))
		}
	}
	return errors.Join(errs...)
}

// splitErrors returns the errors that errors.Join has joined into err.
func splitErrors(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}
	return []error{err}
}
