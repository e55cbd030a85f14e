package upstream

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// credentials is a user name and a password. The zero value is anonymous.
type credentials struct{ user, password string }

// refreshTokenUser is the user name by which Docker's credential helpers mark the password as a
// refresh token.
const refreshTokenUser = "<token>"

// basicAuth returns the value of an Authorization header for HTTP Basic authentication.
func (l credentials) basicAuth() string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(l.user+":"+l.password))
}

var (
	errAccountRequired = errors.New("the registry requires an account, and none is configured")
	errPasswordRefused = errors.New("the registry refuses the password")
	// errHelperEmpty is an outage, because ecr-login reports every failure as "credentials not found".
	errHelperEmpty = errors.New("the credential helper has no credentials for the registry")
)

// credentialSource supplies the client's credentials. They are either fixed, or come from a
// credential helper and are cached until the registry refuses them.
type credentialSource struct {
	helper string
	server string        // the registry's address, as the helper expects it
	lock   chan struct{} // holds one token, which guards cached; unlike a mutex, waiting for it can be cancelled
	cached credentials

	hasSucceeded  atomic.Bool // a token server has accepted credentials at least once
	isHelperEmpty atomic.Bool // the helper has been asked, and has never had credentials
	lockout       atomic.Pointer[lockout]
}

// lockout records credentials that a token server refused. They are not sent again for a while,
// because registries lock out accounts that keep failing. The lockout covers one repository, or all
// of them if no login has succeeded yet.
type lockout struct {
	credentials
	repository string
	until      time.Time
}

const lockoutTTL = time.Minute

func (a *credentialSource) lockOut(l credentials, repository string) {
	a.lockout.Store(&lockout{l, repository, time.Now().Add(lockoutTTL)})
}

func (a *credentialSource) isLockedOut(l credentials, repository string) bool {
	b := a.lockout.Load()
	return b != nil && b.credentials == l && time.Now().Before(b.until) && (b.repository == repository || !a.hasSucceeded.Load())
}

// newCredentialSource returns the credentials for apiHost, which receives them. That may be a cache of
// Config.Host, which must not see that registry's password.
func newCredentialSource(cfg Config, apiHost string) *credentialSource {
	a := &credentialSource{helper: cfg.Helper, server: apiHost, lock: make(chan struct{}, 1)}
	if slices.Contains(dockerHubHosts, apiHost) {
		a.server = "https://index.docker.io/v1/" // the key under which docker login stores Docker Hub
	}
	if cfg.Helper == "" {
		a.cached = credentials{cfg.Username, cfg.Password}
	}
	a.lock <- struct{}{}
	return a
}

// get returns the credentials, which are anonymous if none are configured. If isRefused matches the cached
// credentials, it runs the credential helper again. It returns errPasswordRefused if only those credentials
// are available, and errHelperEmpty if the helper has stopped giving any.
func (a *credentialSource) get(ctx context.Context, isRefused func(credentials) bool) (credentials, error) {
	select {
	case <-a.lock:
		defer func() { a.lock <- struct{}{} }()
	case <-ctx.Done():
		return credentials{}, context.Cause(ctx)
	}
	known := a.helper == "" || a.cached != credentials{}
	if known && !isRefused(a.cached) {
		return a.cached, nil
	}
	if a.helper == "" {
		return credentials{}, errPasswordRefused
	}
	next, err := runCredentialHelper(ctx, a.helper, a.server)
	if err != nil {
		return credentials{}, err
	}
	if next == (credentials{}) && known {
		return credentials{}, errHelperEmpty
	}
	a.cached = next
	a.isHelperEmpty.Store(next == credentials{})
	if isRefused(next) {
		return credentials{}, errPasswordRefused
	}
	return next, nil
}

var validHelperName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// helperTimeout is generous because some helpers call a cloud API.
const helperTimeout = 30 * time.Second

// runCredentialHelper asks a Docker credential helper for a server's credentials. The helper reads
// the address from its input and writes JSON to its output, or the reason why it fails. If it has
// no credentials for the server, the result is anonymous.
// https://github.com/docker/docker-credential-helpers, "Development"
func runCredentialHelper(ctx context.Context, name, server string) (credentials, error) {
	ctx, cancel := context.WithTimeout(ctx, helperTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "docker-credential-"+name, "get")
	cmd.WaitDelay = time.Second
	cmd.Stdin = strings.NewReader(server)
	out := &limitedBuffer{remaining: 1 << 20}
	cmd.Stdout = out
	if err := cmd.Run(); err != nil {
		reason, _, _ := strings.Cut(strings.TrimSpace(out.buf.String()), "\n")
		switch {
		case strings.HasPrefix(reason, "credentials not found"):
			return credentials{}, nil
		case reason == "" || strings.ContainsAny(reason, `{"`): // a part of a JSON answer may hold a password
			return credentials{}, fmt.Errorf("docker-credential-%s: %w", name, err)
		}
		return credentials{}, fmt.Errorf("docker-credential-%s: %w: %.200q", name, err, reason)
	}
	var answer struct{ Username, Secret string }
	if err := json.Unmarshal(out.buf.Bytes(), &answer); err != nil || answer.Secret == "" {
		return credentials{}, fmt.Errorf("docker-credential-%s gives no password", name) // err is left out because it might quote a password
	}
	return credentials{answer.Username, answer.Secret}, nil
}

// limitedBuffer is a buffer whose Write fails once the limit is exceeded.
type limitedBuffer struct {
	buf       bytes.Buffer // not embedded: io.Copy would use its ReadFrom and bypass Write
	remaining int
}

func (l *limitedBuffer) Write(p []byte) (int, error) {
	l.remaining -= len(p)
	if l.remaining < 0 {
		return 0, errors.New("the output is too long")
	}
	return l.buf.Write(p)
}
