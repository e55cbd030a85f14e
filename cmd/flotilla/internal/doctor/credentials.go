package doctor

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// login is a saved account.
type login struct {
	program           string // whose login command saves it
	account, password string
	refreshToken      string // replaces the password, if the registry has issued one
	accessToken       string // is sent to the registry, without asking for a token
}

func (l login) String() string {
	if l.account == "" {
		return "the login of " + l.program
	}
	return fmt.Sprintf("the login of %s as %.80s", l.program, l.account)
}

// loginFile is a file in the format of docker's config.json.
type loginFile struct{ program, path string }

// listLoginFiles returns the files of docker and podman, those of each in the order of their precedence.
func listLoginFiles(home string) []loginFile {
	files := []loginFile{{"docker", cli.DockerConfigPath(home)}}
	if file := os.Getenv("REGISTRY_AUTH_FILE"); file != "" {
		return append(files, loginFile{"podman", file})
	}
	runtimeFile := fmt.Sprintf("/run/containers/%d/auth.json", os.Getuid())
	if dir := os.Getenv("XDG_RUNTIME_DIR"); dir != "" {
		runtimeFile = filepath.Join(dir, "containers", "auth.json")
	}
	configDir := cmp.Or(os.Getenv("XDG_CONFIG_HOME"), filepath.Join(home, ".config"))
	return append(files, loginFile{"podman", runtimeFile}, loginFile{"podman", filepath.Join(configDir, "containers", "auth.json")})
}

// dockerConfig adds the searches for a login to the content of a loginFile.
type dockerConfig cli.DockerConfig

// findLogins returns the login of each runtime for the server, and what is wrong with their files.
func (d *doctor) findLogins(ctx context.Context) (logins []login, problems []finding) {
	for _, file := range d.loginFiles {
		if slices.ContainsFunc(logins, func(l login) bool { return l.program == file.program }) {
			continue
		}
		var config dockerConfig
		text, err := os.ReadFile(file.path)
		if errors.Is(err, fs.ErrNotExist) || (err == nil && len(bytes.TrimSpace(text)) == 0) {
			continue
		}
		if err == nil && json.Unmarshal(text, &config) != nil {
			err = errors.New("it is not valid JSON") // the error of the parser may quote a password
		}
		if err != nil {
			problems = append(problems, warning("login-file", "%s cannot be read: %v", file.path, err).withRemedy("repair or delete it, and log in again"))
			continue
		}
		entry := config.findEntry(d.registryHost, d.repo)
		l := decodeLogin(entry, file.program)
		if helper := cmp.Or(config.Helpers[d.registryHost], config.Store); helper != "" {
			if l, err = d.askHelper(ctx, helper); err != nil {
				problems = append(problems, fault("credential-helper", "the credential helper %.80q fails: %v", helper, err).
					withRemedy("install or unlock it, or remove credsStore and credHelpers from %s and log in again", file.path))
				continue
			}
		}
		if l != (login{}) {
			l.program = file.program
			logins = append(logins, l)
		} else if entry.Password != "" {
			problems = append(problems, warning("login-file", "%s ignores the fields username and password in %s", file.program, file.path).
				withRemedy("run %s login %s", file.program, d.registryHost))
		} else if other := config.findOtherPort(d.registryHost); other != "" {
			problems = append(problems, warning("login-other-host", "%s has a login for %.100s, but none for %s", file.program, other, d.registryHost).
				withRemedy("run %s login %s; a login counts only for exactly its name and port", file.program, d.registryHost))
		}
	}
	return logins, problems
}

// trimLoginKey returns the host of an entry that is a URL. Other entries are a host, or in podman also a repository.
func trimLoginKey(key string) string {
	if _, rest, isURL := strings.Cut(key, "://"); isURL {
		key, _, _ = strings.Cut(rest, "/")
	}
	return key
}

// findEntry returns the most specific entry for a repository of host, or the zero value.
func (c dockerConfig) findEntry(host, repo string) (entry cli.DockerLogin) {
	longest := 0
	for _, key := range slices.Sorted(maps.Keys(c.Auths)) {
		if prefix := trimLoginKey(key) + "/"; len(prefix) > longest && strings.HasPrefix(host+"/"+repo+"/", prefix) {
			longest = len(prefix)
			entry = c.Auths[key]
		}
	}
	return entry
}

// decodeLogin reads an entry as the program does. podman knows only auth and identitytoken, and docker prefers auth to
// username and password.
func decodeLogin(entry cli.DockerLogin, program string) login {
	l := login{refreshToken: entry.IdentityToken}
	if program == "docker" {
		l.account = entry.Username
		l.password = entry.Password
		l.accessToken = entry.RegistryToken
	}
	pair, _ := base64.StdEncoding.DecodeString(entry.Auth)
	if account, password, ok := strings.Cut(string(pair), ":"); ok {
		l.account = account
		l.password = password
	}
	return l
}

// findOtherPort returns an entry that differs from host only in its port, or "".
func (c dockerConfig) findOtherPort(host string) string {
	name, _, _ := strings.Cut(host, ":")
	for _, key := range slices.Sorted(maps.Keys(c.Auths)) {
		other := trimLoginKey(key)
		if otherName, _, _ := strings.Cut(other, ":"); otherName == name && other != host && !strings.Contains(other, "/") {
			return other
		}
	}
	return ""
}

// askHelper runs docker-credential-NAME, and returns the zero value if it has no login for the server. Its errors omit
// the helper's output, which may hold a password.
func (d *doctor) askHelper(ctx context.Context, name string) (login, error) {
	if strings.ContainsAny(name, `/\`) {
		return login{}, errors.New("its name is invalid")
	}
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "docker-credential-"+name, "get")
	cmd.Stdin = strings.NewReader(d.registryHost)
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	var answer struct{ Username, Secret string }
	switch {
	case err != nil && bytes.Contains(out, []byte("credentials not found")):
		return login{}, nil
	case err != nil && ctx.Err() != nil:
		return login{}, timeoutError{d.timeout}
	case err != nil:
		return login{}, err
	case json.Unmarshal(out, &answer) != nil:
		return login{}, errors.New("its answer is not JSON")
	case answer.Username == "<token>":
		return login{refreshToken: answer.Secret}, nil
	}
	return login{account: answer.Username, password: answer.Secret}, nil
}
