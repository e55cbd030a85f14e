package cli

import (
	"cmp"
	"os"
	"path/filepath"
)

// DockerConfig is the part of docker's config.json that has logins. podman's auth.json has the same format.
type DockerConfig struct {
	Auths   map[string]DockerLogin `json:"auths"`
	Helpers map[string]string      `json:"credHelpers"`
	Store   string                 `json:"credsStore,omitempty"` // the helper for all other hosts
}

// DockerLogin is the entry of one host in a DockerConfig.
type DockerLogin struct {
	Auth          string `json:"auth,omitempty"` // ACCOUNT:PASSWORD in base64
	Username      string `json:"username,omitempty"`
	Password      string `json:"password,omitempty"`
	IdentityToken string `json:"identitytoken,omitempty"`
	RegistryToken string `json:"registrytoken,omitempty"` // a bearer token, which docker sends as it is
}

// DockerConfigPath returns where docker keeps the config.json of the user with the given home directory.
func DockerConfigPath(home string) string {
	return filepath.Join(cmp.Or(os.Getenv("DOCKER_CONFIG"), filepath.Join(home, ".docker")), "config.json")
}
