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
	"strings"
	"sync/atomic"
	"time"
)

// login is a name and a password; the zero value is nobody.
type login struct{ user, password string }

// refreshTokenUser is the name by which Docker's credential helpers say that the
// password is a refresh token.
const refreshTokenUser = "<token>"

// basic returns the value of an Authorization header.
func (l login) basic() string {
	return "Basic " + base64.StdEncoding.EncodeToString([]byte(l.user+":"+l.password))
}

var (
	errAnonymous = errors.New("the registry requires an account, and none is configured")
	errSame      = errors.New("the registry refuses the password")
)

// account is the client's login: a fixed one, or what a helper says, which is held
// until it is refused.
type account struct {
	helper string
	server string        // what the helper knows the registry as
	turn   chan struct{} // holds one element, which guards last
	last   login

	works  atomic.Bool // a token server has taken a login
	barred atomic.Pointer[barred]
}

// barred is a login that a token server refused. It is not shown again for a while, since
// registries lock out who keeps trying: for the same repository, and for all as long as no
// login has worked.
type barred struct {
	login
	repository string
	until      time.Time
}

const barredTime = time.Minute

func (a *account) bar(l login, repository string) {
	a.barred.Store(&barred{l, repository, time.Now().Add(barredTime)})
}

func (a *account) isBarred(l login, repository string) bool {
	b := a.barred.Load()
	return b != nil && b.login == l && time.Now().Before(b.until) && (b.repository == repository || !a.works.Load())
}

func newAccount(cfg Config, hub bool) *account {
	a := &account{helper: cfg.Helper, server: cfg.Host, turn: make(chan struct{}, 1)}
	if hub {
		a.server = "https://index.docker.io/v1/" // as docker login writes it
	}
	if cfg.Helper == "" {
		a.last = login{cfg.Username, cfg.Password}
	}
	a.turn <- struct{}{}
	return a
}

// get returns the login, or nobody where none is configured. Where refused reports
// the one that is held, a helper may know another; errSame says that there is none.
func (a *account) get(ctx context.Context, refused func(login) bool) (login, error) {
	select {
	case <-a.turn:
		defer func() { a.turn <- struct{}{} }()
	case <-ctx.Done():
		return login{}, context.Cause(ctx)
	}
	known := a.helper == "" || a.last != login{}
	if known && !refused(a.last) {
		return a.last, nil
	}
	if a.helper == "" {
		return login{}, errSame
	}
	next, err := runHelper(ctx, a.helper, a.server)
	if err != nil {
		return login{}, err
	}
	a.last = next
	if refused(next) {
		return login{}, errSame
	}
	return next, nil
}

var helperName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

// helperTime is how long a helper may take: some ask a cloud.
const helperTime = 30 * time.Second

// runHelper asks a Docker credential helper for the login at a server: the address
// on its input, JSON on its output.
// https://github.com/docker/docker-credential-helpers, "Development"
func runHelper(ctx context.Context, name, server string) (login, error) {
	ctx, cancel := context.WithTimeout(ctx, helperTime)
	defer cancel()
	cmd := exec.CommandContext(ctx, "docker-credential-"+name, "get")
	cmd.WaitDelay = time.Second
	cmd.Stdin = strings.NewReader(server)
	out := &limited{left: 1 << 20}
	cmd.Stdout = out
	if err := cmd.Run(); err != nil {
		return login{}, fmt.Errorf("docker-credential-%s: %w", name, err)
	}
	var answer struct{ Username, Secret string }
	if err := json.Unmarshal(out.buf.Bytes(), &answer); err != nil || answer.Secret == "" {
		return login{}, fmt.Errorf("docker-credential-%s gives no password", name) // err might repeat one
	}
	return login{answer.Username, answer.Secret}, nil
}

// limited is a buffer that takes so many bytes, and then fails.
type limited struct {
	buf  bytes.Buffer // not embedded: io.Copy would use its ReadFrom and bypass Write
	left int
}

func (l *limited) Write(p []byte) (int, error) {
	if l.left -= len(p); l.left < 0 {
		return 0, errors.New("the output is too long")
	}
	return l.buf.Write(p)
}
