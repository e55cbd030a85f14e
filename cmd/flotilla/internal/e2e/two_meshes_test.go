package e2e

import (
	"encoding/pem"
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/commands"
	"github.com/flotilla-registry/flotilla/node"
)

func TestImageOfAnotherMeshIsRefusedOrWarnedOf(t *testing.T) {
	t.Parallel()
	a := startOperatedNode(t, node.Config{Name: "a"})
	b := startOperatedNode(t, node.Config{Name: "b"})
	a.client().pushImage("app", "stable", "first", "")
	sum := digest.FromString(a.client().pushImage("app", "stable", "second", "")).String()
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: a.cfg.Listen}))
	defer proxy.Close()
	const message = " is a different registry"
	for _, line := range []string{"rollback %s:stable --yes", "broken %s --rollback --yes", "where %s:stable --zone default --fetch", "tag %s:stable v1", "rm %s:stable --yes",
		"undelete %s:stable", "block add %s@" + sum + " --reason x", "block remove %s@" + sum, "pin add --zone default --repo %s", "pin remove --zone default --repo %s"} {
		if got := a.try(fmt.Sprintf(line, b.cfg.Listen+"/app")); got.code != commands.ExitUsage || !strings.Contains(got.stderr, b.cfg.Listen+message) {
			t.Errorf("%s: %+v", line, got)
		}
	}
	for _, line := range []string{"images %s", "tags %s", "history %s", "releases %s:stable", "inspect %s:stable", "where %s:stable", "space %s", "access check anonymous pull %s",
		"broken %s", "edge forecast %s:stable"} {
		own := a.try(fmt.Sprintf(line, proxy.Listener.Addr().String()+"/app"))
		other := a.try(fmt.Sprintf(line, b.cfg.Listen+"/app"))
		if other.code != own.code || !strings.Contains(other.stderr, b.cfg.Listen+message) || strings.Contains(own.stderr, "the answer is from") {
			t.Errorf("%s: %+v; with an address of the same mesh: %+v", line, other, own)
		}
	}
	a.run("rollback " + proxy.Listener.Addr().String() + "/app:stable --yes")
	a.run("upstream add --offline " + b.cfg.Listen)
	if got := a.try("rm --yes " + b.cfg.Listen + "/app:stable"); got.code != commands.ExitFailed || !strings.Contains(got.stderr, "127.0.0.1_") {
		t.Errorf("the host of an upstream: %+v", got)
	}
}

func TestCommandsSayWhichLoginTheyUse(t *testing.T) {
	t.Parallel()
	a := startOperatedNode(t, node.Config{Name: "a"})
	b := startOperatedNode(t, node.Config{Name: "b"})
	a.client().pushImage("app", "v1", "{}", "")
	a.run("user add ann --admin --password-stdin")
	b.run("user add bob --admin --password-stdin")
	front := httptest.NewTLSServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: a.cfg.Listen}))
	defer front.Close()
	ca := a.saveFile(string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw})))
	hostA := front.Listener.Addr().String()
	urlB := "http://" + b.cfg.Listen
	logInToB := "login -u bob --password-stdin " + urlB
	withBothLogins := func(name, variable string, check func(registry)) {
		t.Run(name, func(t *testing.T) {
			l := registry{laptop: newLaptop(t, build(t))}
			l.ok("login -u ann --password-stdin --ca " + ca + " " + hostA)
			l.ok(logInToB)
			l.environ = append(l.environ, strings.Fields(variable)...)
			check(l)
		})
	}
	withBothLogins("the server's variable", "FLOTILLA_SERVER="+front.URL, func(l registry) {
		target := "server " + front.URL + " (from FLOTILLA_SERVER), account ann (from flotilla login)"
		l.ok(logInToB, "commands still go to "+front.URL)
		for _, line := range []string{"whoami", "status", "rm app:v1 --dry-run"} {
			l.ok(line, target)
		}
		l.ok("logout", "logged out of "+front.URL)
		l.no("logout", "(from FLOTILLA_SERVER)")
		l.no("whoami --ca "+ca, "no account")
	})
	withBothLogins("no scheme", "", func(l registry) { l.ok("user list --server "+hostA, "ann") })
	withBothLogins("a missing secret", "FLOTILLA_SECRET_FILE=gone", func(l registry) {
		l.ok(logInToB, "unset FLOTILLA_SECRET_FILE")
		l.no("robot add ci --server "+urlB, "FLOTILLA_SECRET_FILE names")
	})
	withBothLogins("the saved CA", "", func(l registry) {
		l.ok("login -u ann --password-stdin " + front.URL)
		l.ok("user list", "ann")
	})
	withBothLogins("a password in the URL", "FLOTILLA_SERVER=http://bob:a%20long%20password@"+b.cfg.Listen, func(l registry) {
		l.ok("whoami", "server "+urlB+" (from FLOTILLA_SERVER), account bob (from the URL)")
		l.ok("logout", "commands still use")
	})
	withBothLogins("another account", "", func(l registry) {
		b.run("user add cy --password-stdin")
		l.ok("login -u cy --password-stdin "+urlB+" --server "+hostA, "replaces the saved login of bob", "--server is ignored")
		l.no("whoami --server "+urlB+"/v2/", "leave /v2/ out")
	})
	withBothLogins("switching", "", func(l registry) {
		l.ok("login "+hostA, "logged in to "+front.URL+" as ann")
		l.ok("user list", "ann")
		l.no("login -u eve "+urlB, "--password-stdin")
		b.run("user block bob --yes")
		l.no("login "+urlB, "the saved login of bob failed")
		l.ok("logins --json", `"account":"ann","current":true`, `"account":"bob","current":false`)
	})
}
