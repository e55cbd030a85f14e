package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// savedLogin is an account of a mesh, with the connection flags that were given at login.
type savedLogin struct {
	Account   string `json:"account"`
	Password  string `json:"password"`
	CA        string `json:"ca,omitempty"`
	Plaintext bool   `json:"plaintext,omitempty"`
}

// savedLogins is the file that `flotilla login` writes. Only its owner can read it.
type savedLogins struct {
	Server string                `json:"server"` // the most recent login, which is the default server
	Logins map[string]savedLogin `json:"logins"` // keyed by serverOrigin
}

func loginsFile() (string, error) {
	dir, err := os.UserConfigDir()
	return filepath.Join(dir, "flotilla", "logins.json"), err
}

// readLogins returns an empty set if the file or the user's config directory does not exist.
func readLogins() (l savedLogins, err error) {
	l.Logins = map[string]savedLogin{}
	name, err := loginsFile()
	if err != nil { // a service may have no home directory
		return l, nil
	}
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err == nil {
		err = json.Unmarshal(b, &l)
	}
	if err != nil {
		return l, fmt.Errorf("read %s: %w; delete the file and log in again", name, err)
	}
	if l.Logins == nil {
		l.Logins = map[string]savedLogin{}
	}
	return l, nil
}

func (l savedLogins) write() error {
	name, err := loginsFile()
	if err != nil {
		return err
	}
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(name, b) // creates the file with mode 0600
}

// serverOrigin returns the scheme, host and port of a server, which is the key of its saved login.
func serverOrigin(server string) string {
	u, err := url.Parse(WithScheme(server))
	if err != nil {
		return server
	}
	return u.Scheme + "://" + strings.ToLower(u.Host)
}

// find returns the login for a server and its key, or nil. The server may lack its scheme, and either side the
// scheme's default port.
func (l savedLogins) find(server string) (origin string, _ *savedLogin) {
	spellings := []string{serverOrigin(server)}
	if !strings.Contains(server, "://") {
		spellings = append(spellings, serverOrigin("https://"+server))
	}
	for _, spelling := range spellings {
		port := ":80"
		if strings.HasPrefix(spelling, "https://") {
			port = ":443"
		}
		for _, origin := range []string{spelling, strings.TrimSuffix(spelling, port), spelling + port} {
			if login, ok := l.Logins[origin]; ok {
				return origin, &login
			}
		}
	}
	return "", nil
}

// ListSavedServers returns the URLs of the servers that have a saved login.
func ListSavedServers() ([]string, error) {
	all, err := readLogins()
	return slices.Sorted(maps.Keys(all.Logins)), err
}
