package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/systemd"
)

// service is the systemd service of this machine, as it was before an installation.
type service struct {
	unit    systemd.Unit
	envFile string
	user    owner
	// variables has its settings from all sources, by the names of their variables.
	variables map[string]string
}

func loadService(ctx context.Context) (s service, err error) {
	s.unit = systemd.LoadUnit("flotilla.service")
	if len(s.unit["EnvironmentFile"]) == 0 {
		return s, errors.New("this machine has no flotilla.service with an environment file: install the Linux package first")
	}
	s.envFile = strings.TrimPrefix(s.unit["EnvironmentFile"][0], "-")
	if s.user, err = findServiceUser(s.unit.Value("User")); err != nil {
		return s, err
	}

	given, _, err := s.validate(ctx, "--skip-files")
	if err != nil {
		return s, fmt.Errorf("correct the present settings first: %w", err)
	}
	s.variables = map[string]string{}
	for flag, value := range given { // includes the file of --config
		s.variables[cli.EnvVarName(flag)] = value
	}
	for name, value := range s.unit.ReadEnvironment() { // as they are written, also if they are empty
		s.variables[name] = cmp.Or(systemd.Unquote(value), s.variables[name])
	}
	return s, nil
}

// locate returns the path of a file beside the environment file.
func (s service) locate(name string) string { return filepath.Join(filepath.Dir(s.envFile), name) }

// resolvePath returns the absolute path that a flag names.
func (s service) resolvePath(flag, fallback string) string {
	path := cmp.Or(s.variables[cli.EnvVarName(flag)], fallback)
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join("/", s.unit.Value("WorkingDirectory"), path)
}

func (s service) dataDir() string { return s.resolvePath("data", cli.LocalDataDir) }

// secretPath is by default in the data directory. The saver's unit looks there, and a node that has lost its disk
// then cannot start by itself.
func (s service) secretPath() string {
	return s.resolvePath("secret-file", filepath.Join(s.dataDir(), secretFile))
}

// validate runs config validate on the environment file, with flags that take precedence over it. That needs a
// process of its own, because the command becomes the service's user for good.
func (s service) validate(ctx context.Context, flags ...string) (given map[string]string, warnings []string, _ error) {
	program, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	var stderr strings.Builder
	// A likely mistake does not stop the node, so it must not stop its installation.
	args := []string{"config", "validate", "--strict=false", "--json", s.envFile}
	child := exec.CommandContext(ctx, program, append(args, flags...)...)
	child.Stderr = &stderr

	// The service gets no variable of the shell. The child drops the others itself, once it has found the unit.
	child.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "FLOTILLA_") || strings.HasPrefix(variable, "AWS_")
	})

	out, err := child.Output()
	if err != nil {
		message, _, _ := strings.Cut(stderr.String(), "; to validate the settings of another machine") // install lacks that flag
		message = strings.TrimPrefix(strings.TrimSpace(message), "flotilla: ")
		return nil, nil, errors.New(cmp.Or(message, err.Error()))
	}

	for line := range strings.Lines(stderr.String()) {
		warnings = append(warnings, strings.TrimPrefix(strings.TrimSpace(line), "warning: "))
	}
	err = json.Unmarshal(out, &given)
	return given, warnings, err
}
