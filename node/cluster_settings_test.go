package node

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// ciLogin is the Authorization header of ci.
const ciLogin = "Basic Y2k6YSBsb25nIHBhc3N3b3Jk"

// mountVersion replaces the files in dir at once, by swapping a symbolic link as a kubelet does. It
// returns the path of the document.
func mountVersion(t *testing.T, dir, document, secret string) string {
	t.Helper()
	version, err := os.MkdirTemp(dir, "version")
	if err == nil {
		err = errors.Join(
			os.WriteFile(filepath.Join(version, "mesh.yaml"), []byte(document), 0o600),
			os.WriteFile(filepath.Join(version, "secret"), []byte(secret), 0o600),
			os.Symlink(version, filepath.Join(dir, "next")),
			os.Rename(filepath.Join(dir, "next"), filepath.Join(dir, "data")),
		)
	}
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "data", "mesh.yaml")
}

const (
	robotDocument = "robots:\n  - {name: ci, admin: true, secretFrom: {file: secret}}\n"
	firstSecret   = "first-0123456789abcdef"
	secondSecret  = "second-0123456789abcdef"
)

func (c *cluster) awaitLogin(i int, secret string) {
	c.t.Helper()
	c.await("the robot's login", func() error {
		a, err := c.try(i, "GET", "/v2/", nil, "Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte("ci:"+secret)))
		if err == nil && a.status != http.StatusOK {
			err = fmt.Errorf("status %d", a.status)
		}
		return err
	})
}

// accounts has a mesh ask for passwords: ann is its administrator, and shop may pull what is
// under apps. Both have the password that it returns.
func (c *cluster) accounts() (password string) {
	c.t.Helper()
	password = "a long password"
	c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`{"rules":[{"who":["shop"],"repositories":["apps/**"],"allow":["pull","list"]}]}`)...)
	for _, name := range []string{"ann", "shop"} {
		c.addUser(name, name == "ann")
	}
	return password
}

// addUser adds a user with the password "a long password".
func (c *cluster) addUser(name string, isAdmin bool) {
	c.t.Helper()
	body := fmt.Appendf(nil, `{"name":%q,"kind":"user","password":"a long password","admin":%t}`, name, isAdmin)
	c.operate(0, http.StatusCreated, http.MethodPost, "accounts", body...)
}

// addAnnAndCI adds an administrator, and the account of ciLogin.
func (c *cluster) addAnnAndCI() {
	c.t.Helper()
	for _, name := range []string{"ann", "ci"} {
		c.addUser(name, name == "ann")
	}
}

func (c *cluster) getDocument(query string) string {
	c.t.Helper()
	return string(c.operate(0, http.StatusOK, http.MethodGet, "policy"+query).body)
}

func (c *cluster) applyDocument(text string) (applied admin.Applied) {
	c.t.Helper()
	if err := json.Unmarshal(c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(text)...).body, &applied); err != nil {
		c.t.Fatal(err)
	}
	return applied
}

// restrictTo turns accounts on, and lets anonymous clients pull only from these repositories.
func (c *cluster) restrictTo(public ...string) {
	c.t.Helper()
	c.addUser("ann", true)
	c.operate(0, http.StatusOK, http.MethodPut, "policy", []byte(`{"anonymous":{"pull":["`+strings.Join(public, `","`)+`"]}}`)...)
}

// annLogin is the Authorization header of the administrator that restrictTo creates.
const annLogin = "Basic YW5uOmEgbG9uZyBwYXNzd29yZA=="

// noSettings returns an error if node i has a setting whose key has this prefix.
func (c *cluster) noSettings(i int, prefix string) error {
	stored, err := c.nodes[i].catalog.Settings(prefix)
	if err == nil && len(stored) > 0 {
		err = fmt.Errorf("%s is %s", stored[0].Key, stored[0].Value)
	}
	return err
}

func (c *cluster) webhookClient(i int) *client.Client {
	return client.New(client.Config{HTTPClient: simnet.Of(c.t).Client(), Server: c.url(i, ""), Token: func() (string, error) {
		return OperatorToken(filepath.Join(c.dir, "n0", "mesh.secret"), time.Now())
	}})
}
