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

// loadEnvironment makes the variables of envFile those of this process. If the installed systemd unit reads that file, the
// process gets the service's other variables too, and the result is that unit. Otherwise the result is nil.
func loadEnvironment(envFile string) (systemd.Unit, error) {
	unit := systemd.LoadUnit("flotilla.service")
	if !unit.ReadsEnvironmentFile(envFile) {
		return nil, loadEnvFile(envFile)
	}

	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")
		if !isKeptFromShell(name, unit) {
			_ = os.Unsetenv(name)
		}
	}
	for _, variable := range slices.Backward(unit["Environment"]) { // the last assignment wins
		// Only systemd can expand a specifier such as %d.
		if name, value, _ := strings.Cut(variable, "="); os.Getenv(name) == "" && !strings.Contains(strings.TrimSuffix(value, "%"), "%") {
			_ = os.Setenv(name, value)
		}
	}
	if err := loadEnvFile(envFile); err != nil {
		return nil, err
	}

	// A drop-in may name further files, of which the last takes precedence.
	files := systemd.Unit{"EnvironmentFile": unit["EnvironmentFile"]}
	for name, value := range files.ReadEnvironment() {
		_ = os.Setenv(name, unquoteUnlessSetting(name, value))
	}
	return unit, nil
}

// isKeptFromShell reports whether a variable of the caller counts for the check of the service. Settings count, so that
// a user can try one. Any other would satisfy a reference of the document that fails in the service, unless the service has
// that variable too, with a value that only systemd knows.
func isKeptFromShell(name string, unit systemd.Unit) bool {
	if strings.HasPrefix(name, "FLOTILLA_") || strings.HasPrefix(name, "AWS_") {
		return true
	}
	if name == "PATH" || name == "HOME" || slices.Contains(unit["PassEnvironment"], name) {
		return true
	}
	return slices.ContainsFunc(unit["Environment"], func(variable string) bool {
		return strings.HasPrefix(variable, name+"=") && strings.Contains(variable, "%")
	})
}

// checkFilesAsService checks the files that cfg names as the systemd service would see them: from the unit's
// working directory, against the unit's sandbox and, if root runs the command, as the unit's user.
func checkFilesAsService(cfg node.Config, unit systemd.Unit) error {
	_ = os.Chdir(unit.Value("WorkingDirectory")) // it may not exist before the first start
	errs := []error{checkSandbox(cfg, unit)}
	isServiceUser, err := cli.SwitchToUser(unit.Value("User"), append(unit["Group"], unit["SupplementaryGroups"]...))
	if err != nil {
		return err
	}

	for _, err := range splitErrors(cfg.CheckFiles()) {
		var file *fs.PathError
		switch {
		case isMendedAtStart(err, unit, isServiceUser):
		case errors.As(err, &file) && file.Op == "write" && errors.Is(err, fs.ErrPermission) && !isServiceUser:
		case isServiceUser:
			errs = append(errs, explainPermissionError(err))
		default:
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// isMendedAtStart reports whether systemd removes the cause of err before it starts the service. It creates a managed
// directory that is absent. One of another owner, such as the root of a new file system, goes to the service's user with
// all its content.
func isMendedAtStart(err error, unit systemd.Unit, isServiceUser bool) bool {
	file, isOfFile := errors.AsType[*fs.PathError](err)
	if !isOfFile {
		return false
	}

	path := resolveAsService(file.Path, unit)
	for _, dir := range unit.ManagedDirs() {
		if !systemd.IsWithin(path, dir) {
			continue
		}
		info, statErr := os.Stat(dir)
		if statErr != nil {
			return errors.Is(statErr, fs.ErrNotExist) && file.Op == "write"
		}
		return isServiceUser && cli.IsOwnedByOther(info) && errors.Is(err, fs.ErrPermission)
	}
	return false
}

// resolveAsService returns the absolute path that the service means by path.
func resolveAsService(path string, unit systemd.Unit) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join("/", unit.Value("WorkingDirectory"), path)
}

// checkSandbox returns an error for each path that the unit hides, or does not let the node write.
func checkSandbox(cfg node.Config, unit systemd.Unit) error {
	var errs []error
	for _, p := range cfg.Paths() {
		path := resolveAsService(p.Path, unit)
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
