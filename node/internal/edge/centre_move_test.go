package edge

import (
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/network"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestASiteSendsItsCredentialsOnlyToItsOwnCentre(t *testing.T) {
	type row struct {
		meshID, failingPath          string
		lacksCA, isPlain, servesPage bool
		getsCredentials              bool
		want                         string // a part of the error
	}
	runRows(t, map[string]row{
		"its centre":          {meshID: "centre", getsCredentials: true, want: "<nil>"},
		"a similar mesh ID":   {meshID: "cent", want: "is not this site's centre"},
		"no mesh":             {want: "is not this site's centre"},
		"another authority":   {meshID: "centre", lacksCA: true, want: "from another CA"},
		"plain HTTP":          {meshID: "centre", isPlain: true, want: "from https to http"},
		"a broken proxy":      {meshID: "centre", failingPath: "/", want: "502"},
		"it passes no polls":  {meshID: "centre", failingPath: sitelist.ListPath, getsCredentials: true, want: "502"},
		"it passes no images": {meshID: "centre", failingPath: "/v2/", getsCredentials: true, want: "502"},
		"a page at /v2/":      {meshID: "centre", servesPage: true, getsCredentials: true, want: "/v2/"},
	}, func(m *testMesh, r row) {
		m.apply()
		stored, _ := m.Listed("")
		var gotCredentials atomic.Bool
		server := simnet.Of(m.t).NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
			_, _, hasCredentials := request.BasicAuth()
			gotCredentials.CompareAndSwap(false, hasCredentials)
			w.Header().Set("Flotilla-Mesh-Id", r.meshID)
			switch {
			case r.failingPath == "/", hasCredentials && request.URL.Path == r.failingPath:
				w.WriteHeader(http.StatusBadGateway)
			case !hasCredentials:
				http.Error(w, `{"errors":[{"message":"refused"}]}`, http.StatusUnauthorized)
			case request.FormValue(sitelist.HaveParameter) == stored.Hash && request.FormValue(sitelist.DirectivesParameter) == stored.Directed().Hash:
				w.WriteHeader(http.StatusNoContent)
			case r.servesPage:
				fmt.Fprint(w, "<html>")
			default:
				fmt.Fprint(w, "{}")
			}
		}))
		server.Config.ErrorLog = log.New(io.Discard, "", 0)
		var openConnections atomic.Int32
		server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
			switch state {
			case http.StateNew:
				openConnections.Add(1)
			case http.StateClosed:
				openConnections.Add(-1)
			}
		}
		server.StartTLS()
		defer server.Close()
		next := address{URL: server.URL}
		if !r.lacksCA {
			next.CA = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
		}
		if r.isPlain {
			next.URL = strings.Replace(next.URL, "https:", "http:", 1)
		}
		site := NewSite(SiteConfig{Applier: m.Applier, Network: network.New(simnet.Of(m.t))})
		f := &follower{Site: site, centre: newCentreClient(site.cfg.Network, server.URL, nil, site.clock)}
		f.route.URL = server.URL

		err := f.checkSameCentre(m.t.Context(), credentials{name: "shop", secret: "secret"}, next)

		if !strings.Contains(fmt.Sprint(err), r.want) || gotCredentials.Load() != r.getsCredentials {
			m.t.Errorf("the check gives %v, and sends credentials: %t; want %q and %t", err, gotCredentials.Load(), r.want, r.getsCredentials)
		}
		if !r.isPlain && f.centre.connections.bytes.Load() == 0 {
			m.t.Error("the check counts no bytes against the site's budget, want those of its requests")
		}

		time.Sleep(time.Second)
		if n := openConnections.Load(); n > 0 {
			m.t.Errorf("the check leaves %d connections open, want none", n)
		}
	})
}

func TestASiteNeverMovesFromHTTPSToHTTP(t *testing.T) {
	t.Parallel()
	plain, secure := address{URL: "http://127.0.0.1"}, address{URL: "https://127.0.0.1"}
	for _, row := range []struct {
		from, to address
		want     bool
	}{
		{from: secure, to: plain, want: true},
		{from: address{URL: "HTTPS://127.0.0.1"}, to: plain, want: true},
		{from: secure, to: secure},
		{from: plain, to: plain},
		{from: plain, to: secure},
	} {
		if got := row.to.isDowngradeOf(row.from); got != row.want {
			t.Errorf("a move from %s to %s is a downgrade: %t, want %t", row.from.URL, row.to.URL, got, row.want)
		}
	}
}
