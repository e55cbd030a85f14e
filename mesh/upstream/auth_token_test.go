package upstream_test

import (
	"errors"
	"os"
	"runtime"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// TestPingSaysHowToLogIn where the answer to the request itself does not. The scope
// that it names is an example at GitHub, and not what is asked for.
func TestPingSaysHowToLogIn(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		s, app := start(t, system)
		s.Private(app)
		s.Break(registrytest.Fault{NoChallenge: true})
		if _, err := client(t, s).Head(t.Context(), app, "v1"); err != nil {
			t.Errorf("%s: %v", system, err)
		}
		noStrays(t, s)
	}
}

// TestRefusedTokenIsRenewedOnce: not more often, since a registry that refuses the
// second one has its reasons.
func TestRefusedTokenIsRenewedOnce(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Harbor)
	r := client(t, s)
	head := func() error {
		_, err := r.Head(t.Context(), app, "v1")
		return err
	}
	if err := head(); err != nil {
		t.Fatal(err)
	}
	s.Expire()
	if err := head(); err != nil {
		t.Error("after its token was refused:", err)
	}
	s.Reset()
	s.Break(registrytest.Fault{Status: 401, On: []string{"manifests"}})
	if err := head(); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("got %v, want ErrDenied", err)
	}
	if c := s.Counts(); c.Requests["HEAD manifests"] != 2 || c.Tokens != 1 {
		t.Errorf("%d requests and %d tokens, want 2 and 1", c.Requests["HEAD manifests"], c.Tokens)
	}
}

// TestTokensAreShared: one client logs in; the others have neither password nor
// token server, and still read, also when a token has been refused.
func TestTokensAreShared(t *testing.T) {
	t.Parallel()
	for _, system := range registrytest.Systems() {
		t.Run(string(system), func(t *testing.T) {
			s, app := start(t, system)
			s.Private(app)
			first := client(t, s)
			var others []*upstream.Registry
			for range 8 {
				others = append(others, client(t, s, anonymous, func(c *upstream.Config) { c.Tokens = first }))
			}
			all := func() {
				t.Helper()
				errs := make(chan error)
				for _, r := range others {
					go func() {
						_, err := r.Head(t.Context(), app, "v1")
						errs <- err
					}()
				}
				for range others {
					if err := <-errs; err != nil {
						t.Error(err)
					}
				}
			}
			all()
			if n := s.Counts().Tokens; n > 1 {
				t.Errorf("%d tokens for one repository", n)
			}
			if user, _ := s.Account(); user != "AWS" { // whose password this client cannot know
				s.Expire()
				all()
				if n := s.Counts().Tokens; n > 2 {
					t.Errorf("%d tokens after the first was refused", n)
				}
			}
			noStrays(t, s)
		})
	}
}

// TestWrongPasswordIsNotRepeated: a registry may lock out who keeps trying.
func TestWrongPasswordIsNotRepeated(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Harbor)
	r := client(t, s, func(c *upstream.Config) { c.Password = "wrong" })
	for _, name := range []string{app, app, s.Name("other")} {
		if _, err := r.Head(t.Context(), name, "v1"); !errors.Is(err, oci.ErrDenied) || !upstream.IsRefusedLogin(err) {
			t.Errorf("got %v", err)
		}
	}
	if n := s.Counts().Requests["GET token"]; n != 1 {
		t.Errorf("the password was shown %d times", n)
	}
}

// TestRefreshToken: the one reason for a POST.
func TestRefreshToken(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.DockerHub)
	s.Private(app)
	r := client(t, s, func(c *upstream.Config) { c.Username = "<token>" })
	if _, err := r.Head(t.Context(), app, "v1"); err != nil {
		t.Error(err)
	}
	if c := s.Counts(); c.Requests["POST token"] != 1 || c.Requests["GET token"] != 0 {
		t.Errorf("requests %v", c.Requests)
	}
	noStrays(t, s)
}

// TestHelperIsAskedAgain when the password that it gave has run out, whatever
// status says so.
func TestHelperIsAskedAgain(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the helper is a shell script")
	}
	folder := t.TempDir()
	t.Setenv("PATH", folder+string(os.PathListSeparator)+os.Getenv("PATH"))
	for _, status := range []int{400, 401, 403} {
		s, app := start(t, registrytest.Amazon)
		learn := func() string {
			name, err := s.Helper(folder)
			if err != nil {
				t.Fatal(err)
			}
			return name
		}
		name := learn()
		r := client(t, s, anonymous, func(c *upstream.Config) { c.Helper = name })
		want := layer(t, r, app, "v1")
		s.Expire()
		learn()
		if status != 403 { // which is the fake's own answer
			s.Break(registrytest.Fault{Status: status, Times: 1})
		}
		if got, _, err := fetch(t.Context(), r, app, want); err != nil || got != want.Digest {
			t.Errorf("after %d: %v", status, err)
		}
		s.Expire() // and the helper knows nothing new
		if _, err := r.Head(t.Context(), app, "v1"); !errors.Is(err, oci.ErrDenied) {
			t.Errorf("got %v, want ErrDenied", err)
		}
		noStrays(t, s)
	}
}

// TestHelperFails: that is no answer of the registry.
func TestHelperFails(t *testing.T) {
	t.Parallel()
	s, app := start(t, registrytest.Amazon)
	r := client(t, s, anonymous, func(c *upstream.Config) { c.Helper = "that-nobody-has" })
	if _, err := r.Head(t.Context(), app, "v1"); !errors.Is(err, oci.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
}

// TestHelperForTokenServer: a password that a token server refuses is asked for
// again, too.
func TestHelperForTokenServer(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the helper is a shell script")
	}
	folder := t.TempDir()
	t.Setenv("PATH", folder+string(os.PathListSeparator)+os.Getenv("PATH"))
	other, _ := start(t, registrytest.Quay)
	s, app := start(t, registrytest.Harbor)
	name, err := other.Helper(folder)
	if err != nil {
		t.Fatal(err)
	}
	r := client(t, s, anonymous, func(c *upstream.Config) { c.Helper = name })
	if _, err := r.Head(t.Context(), app, "v1"); !errors.Is(err, oci.ErrDenied) {
		t.Errorf("got %v, want ErrDenied", err)
	}
	if _, err := s.Helper(folder); err != nil {
		t.Fatal(err)
	}
	if _, err := r.Head(t.Context(), app, "v1"); err != nil {
		t.Error("with another password:", err)
	}
}
