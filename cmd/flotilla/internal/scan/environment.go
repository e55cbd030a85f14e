package scan

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// registryAccess holds the settings with which a scanner pulls from the mesh.
type registryAccess struct {
	host        string
	account     string
	password    string
	caFile      string
	isPlaintext bool
	isInsecure  bool // the certificate is not verified
}

// formatHost returns the host for image names. Without a dot or a port, a scanner would look for it at Docker Hub.
func formatHost(server *url.URL) string {
	switch {
	case strings.ContainsAny(server.Host, ".:"):
		return server.Host
	case server.Scheme == "http":
		return server.Host + ":80"
	}
	return server.Host + ":443"
}

// writeEnvironment puts the login and the CA into the private directory dir, and returns the scanner's variables.
// The CA's file is named in caVariable, and also has the authorities that the user has named there.
func (a registryAccess) writeEnvironment(dir, caVariable string) ([]string, error) {
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool { return strings.HasPrefix(entry, "FLOTILLA_") })
	env = append(env, "DOCKER_CONFIG="+dir, "NO_COLOR=1")
	if err := a.writeDockerConfig(dir); err != nil || a.caFile == "" {
		return env, err
	}
	authorities, err := textfile.ReadCertificates(a.caFile)
	if err != nil {
		return nil, fmt.Errorf("--ca: %w", err)
	}
	if others, err := textfile.ReadCertificates(os.Getenv(caVariable)); err == nil {
		authorities = append(authorities, others...)
	}
	file := filepath.Join(dir, "ca.crt")
	return append(env, caVariable+"="+file), os.WriteFile(file, authorities, 0o600)
}

// pullAs makes the scanner name the robot to a mesh without accounts, which then does not count its pulls as use.
func (s *scanner) pullAs(robot string) error {
	return registryAccess{host: s.host, account: robot, password: "none"}.writeDockerConfig(s.dir)
}

// writeDockerConfig binds the login to the mesh's host. With TRIVY_PASSWORD, Trivy would also send it to the registry
// of its database. The user's other logins are kept, because that registry may need one.
func (a registryAccess) writeDockerConfig(dir string) error {
	var own cli.DockerConfig
	home, _ := os.UserHomeDir()
	file := cli.DockerConfigPath(home)
	if text, _ := os.ReadFile(file); len(text) > 0 {
		if err := json.Unmarshal(text, &own); err != nil {
			return fmt.Errorf("%s: %w", file, err)
		}
	}
	config := cli.DockerConfig{Auths: map[string]cli.DockerLogin{}, Helpers: map[string]string{}}
	if own.Store != "" { // as the default, it would also be asked for the mesh
		for host := range own.Auths {
			config.Helpers[host] = own.Store
		}
	}
	maps.Copy(config.Auths, own.Auths)
	maps.Copy(config.Helpers, own.Helpers)
	config.Auths[a.host] = cli.DockerLogin{Auth: base64.StdEncoding.EncodeToString([]byte(a.account + ":" + a.password))}
	delete(config.Helpers, a.host)
	text, err := json.Marshal(config)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, loginFile), text, 0o600)
}
