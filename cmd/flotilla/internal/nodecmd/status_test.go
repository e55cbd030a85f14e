package nodecmd

import (
	"encoding/json"
	"encoding/pem"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/clitest"
)

// TestPrintStatus holds what people read to what there is to know: how members
// stand, what is wrong, and what to do about it.
func TestPrintStatus(t *testing.T) {
	t.Parallel()
	s := admin.Status{
		Node:    admin.NodeStatus{ID: "1", Name: "a", Zone: "z", Version: "v1"},
		Cluster: admin.ClusterStatus{ID: "mesh", Replicas: 2},
		Health:  "ok",
		Disk:    admin.DiskStatus{Free: 150 << 10, Total: 9 << 30},
		Notes:   []string{"1 of 4 members is down", "2 blobs are under-replicated"},
		Warnings: []admin.Warning{
			{Code: "members-down", Message: "1 of 4 members is down"},
			{Code: "blobs-short", Message: "2 blobs are under-replicated"},
		},
		Votes: admin.VotesStatus{Summary: "3 voters, quorum 2; 1 down; read-only if one more voter fails"},
		Members: []admin.MemberStatus{
			{ID: "1", Name: "a", Zone: "z", Role: "leader", State: "up", Standing: "in", Weight: 5, Address: "a:1", Version: "v1", Level: 5, Disk: admin.DiskStatus{Free: 3 << 30, Total: 9 << 30}},
			{ID: "2", Name: "b", Zone: "z", Role: "voter", State: "up", Standing: "draining", Weight: 5, Address: "b:1", Version: "v2", Level: 6, Disk: admin.DiskStatus{Free: 2 << 30, Total: 5 << 30}, Failing: &admin.Failing{Blobs: 2, Why: "the disk is full"}},
			{ID: "3", Name: "c", Zone: "z", Role: "voter", State: "down", Standing: "out", Weight: 5, Address: "c:1"},
			{ID: "4", Name: "d", Zone: "z", Role: "replica", State: "up", Standing: "out", Weight: 5, Address: "d:1"},
		},
		Transfers: []admin.TransferStatus{
			{Digest: digest.FromString("x"), From: admin.NodeName{Name: "a", Zone: "z"}, To: admin.NodeName{Name: "b", Zone: "y"}, Received: 1 << 20, Size: 64 << 20, Rate: 1 << 20},
			{Digest: digest.FromString("y"), From: admin.NodeName{Name: "5"}, To: admin.NodeName{Name: "b", Zone: "y"}, Size: 5, Repair: true},
		},
		TransfersTotal: 5,
		Zones: []admin.ZoneTraffic{
			{From: "y", To: "z", Pull: 3 << 20, Push: 1 << 19, Repair: 1 << 40, Rebalance: 1, Saved: 5 << 30,
				Deltas: map[string]int64{"made": 9, "fast": 3, "unknown_encoder": 2, "no_base": 5}},
			{From: "z", To: "y", Push: 100 << 20},
		},
	}
	s.JudgeWarnings()
	var out strings.Builder
	if err := printStatus(&out, s); err != nil {
		t.Fatal(err)
	}
	want := `mesh     mesh
node     a (1), zone z, flotilla v1
health   ok, but degraded
         c is down (1 of 4 members is down)
           2 blobs are under-replicated
         next step: start or reconnect c; if a member will not return, remove it with flotilla remove
         b could not copy 2 blobs: the disk is full
votes    3 voters, quorum 2; 1 down; read-only if one more voter fails
copies   2 of each blob desired; only 1 stored until you add 1 more storage node
disk     150 KiB free of 9.0 GiB; lowest in the mesh: b with 2.0 GiB free of 5.0 GiB

NAME  ZONE  ROLE       STATE         SHARE  FREE     VERSION  FEATURE LEVEL  PEER ADDRESS  ID
a     z     leader     up            100 %  3.0 GiB  v1       5              a:1           1
b     z     voter      up, draining  0 %    2.0 GiB  v2       6              b:1           2
c     z     voter      down, out     0 %    ?        ?        ?              c:1           3
d     z     non-voter  up, out       0 %    ?        ?        ?              d:1           4

Traffic between zones since the nodes started:
FROM  TO  PULL     PUSH     REPAIR   REBALANCE  SAVED BY DELTAS
y     z   3.0 MiB  512 KiB  1.0 TiB  1 B        5.0 GiB  10 layers downloaded in full: no earlier version (5), fast link (3), unknown compression tool (2)
z     y   0 B      100 MiB  0 B      0 B        0 B

Transfers in progress:
BLOB                 FROM   TO     RECEIVED  SIZE    TIME LEFT  REQUESTED BY
sha256:2d711642b726  a (z)  b (y)  1.0 MiB   64 MiB  1m3s       a client
sha256:a1fce4363854  5      b (y)  0 B       5 B     ?          repair
and 3 more
`
	if out.String() != want {
		t.Errorf("status prints\n%swant\n%s", out.String(), want)
	}
}

func TestStatusPrintsAnOutageAsOneCause(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ name, leader, health, want string }{
		{"the quorum is lost", "", "no leader: quorum lost, so the mesh is read-only. Start or reconnect a1 or a2, or fail over", `
           2 of 3 members are down
           2 blobs are under-replicated
         if zone a is lost, make sure that it is switched off, then run flotilla failover --to b
         disk space is low
`},
		{"the node has another problem too", "", "the disk is full", `
         quorum lost: the mesh is read-only (1 of 3 voters is up, and 2 are needed)
           2 of 3 members are down
           2 blobs are under-replicated
         next step: start or reconnect a1 or a2; if zone a is lost, make sure that it is switched off, then run flotilla failover --to b
         disk space is low
`},
		{"there is a leader", "b1", "ok", `
         zone a is down (2 of 3 members are down)
           2 blobs are under-replicated
           the goal is not met
         next step: start or reconnect a1 and a2; if a member will not return, remove it with flotilla remove
         disk space is low
`},
	} {
		s := admin.Status{
			Node:   admin.NodeStatus{Name: "b1", Zone: "b"},
			Leader: c.leader,
			Health: c.health,
			Members: []admin.MemberStatus{
				{Name: "a1", Zone: "a", Role: "voter", State: "down"},
				{Name: "a2", Zone: "a", Role: "voter", State: "down"},
				{Name: "b1", Zone: "b", Role: "voter", State: "up"},
			},
			Warnings: []admin.Warning{
				{Code: "disk-low", Message: "disk space is low"},
				{Code: "members-down", Message: "2 of 3 members are down"},
				{Code: "blobs-short", Message: "2 blobs are under-replicated"},
				{Code: "survival-goal", Message: "the goal is not met"},
			},
		}
		for _, w := range s.Warnings {
			s.Notes = append(s.Notes, w.Message)
		}

		var out strings.Builder
		if err := printStatus(&out, s); err != nil {
			t.Fatal(err)
		}
		if want := "health   " + c.health + c.want + "copies"; !strings.Contains(out.String(), want) {
			t.Errorf("%s: status prints\n%swant it to contain\n%s", c.name, out.String(), want)
		}
	}
}

func TestStatusPrintsAProblemOnce(t *testing.T) {
	t.Parallel()
	var out strings.Builder
	if err := printStatus(&out, admin.Status{Health: "an image is broken", Notes: []string{"an image is broken", "a sync is behind"}}); err != nil {
		t.Fatal(err)
	}
	if got := out.String(); strings.Count(got, "an image is broken") != 1 || !strings.Contains(got, "a sync is behind") {
		t.Errorf("the status is:\n%s", got)
	}
}

// TestTLSMistakesAreExplained: the wrong scheme and a certificate that is not trusted end in
// a message that says what to change.
func TestTLSMistakesAreExplained(t *testing.T) {
	t.Parallel()
	answer := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	secure, plain := httptest.NewTLSServer(answer), httptest.NewServer(answer)
	defer secure.Close()
	defer plain.Close()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<h1>400 Bad Request</h1><center>The plain HTTP request was sent to HTTPS port</center>", http.StatusBadRequest)
	}))
	defer proxy.Close()
	closed := httptest.NewServer(answer)
	closed.Close()
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: secure.Certificate().Raw})
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, certificate, 0o600); err != nil {
		t.Fatal(err)
	}
	_, port, _ := strings.Cut(strings.TrimPrefix(secure.URL, "https://"), ":")
	for _, row := range []struct{ name, server, ca, want string }{
		{"http to a TLS port", strings.Replace(secure.URL, "https", "http", 1), "", "uses TLS: use https://"},
		{"http to a TLS port of a proxy", proxy.URL, "", "uses TLS: use https://"},
		{"TLS to a plain port", strings.Replace(plain.URL, "http", "https", 1), "", "does not use TLS: use http://"},
		{"nobody there", closed.URL, "", "no node answers at " + closed.URL},
		{"unknown authority", secure.URL, "", "name your CA with --ca"},
		{"a name that the certificate lacks", "https://localhost:" + port, ca, "use a name of the certificate"},
	} {
		t.Run(row.name, func(t *testing.T) {
			args := []string{"--server", row.server}
			if row.ca != "" {
				args = append(args, "--ca", row.ca)
			}
			if err := clitest.Execute(t.Context(), StatusCommand(), args...); err == nil || !strings.Contains(err.Error(), row.want) {
				t.Errorf("error %v, want %q", err, row.want)
			}
		})
	}
}

// statusServer answers status requests with what next returns, until that is
// false; then it closes its port.
func statusServer(t *testing.T, next func() (admin.Status, bool)) string {
	t.Helper()
	var srv *httptest.Server
	srv = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		s, more := next()
		if !more {
			_ = srv.Listener.Close()
		}
		w.Header().Set("Connection", "close")
		_ = json.NewEncoder(w).Encode(s)
	}))
	t.Cleanup(srv.Close)
	return srv.URL
}

// TestCommandsKnowTLS: a private certificate is trusted where its authority, or
// none, is asked for, on the command line or in the environment.
func TestCommandsKnowTLS(t *testing.T) {
	srv := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(admin.Status{Node: admin.NodeStatus{ID: "1", Name: "n1"}, Health: "ok"})
	}))
	defer srv.Close()
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		name string
		env  string
		args []string
		good bool
	}{
		{"nothing said", "", nil, false},
		{"--ca", "", []string{"--ca", ca}, true},
		{"FLOTILLA_CA", ca, nil, true},
		{"--insecure-tls", "", []string{"--insecure-tls"}, true},
		{"no certificate", "", []string{"--ca", os.DevNull}, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			t.Setenv("FLOTILLA_SERVER", srv.URL)
			t.Setenv("FLOTILLA_CA", row.env)
			if err := clitest.Execute(t.Context(), StatusCommand(), row.args...); (err == nil) != row.good {
				t.Errorf("error %v", err)
			}
		})
	}
}

// TestStatusShowsTheToken: a mesh that has accounts tells its status only to
// whoever has its secret, and one that has none tells anybody.
func TestStatusShowsTheToken(t *testing.T) {
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte(strings.Repeat("QUFB", 11)), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		name       string
		accounts   bool
		secretFile string
		want       string // of the error; "" for none
	}{
		{"open, with the secret", false, secret, ""},
		{"open, without", false, secret + "2", ""},
		{"accounts, with the secret", true, secret, ""},
		{"accounts, without", true, secret + "2", "log in first: secret file "},
	} {
		t.Run(row.name, func(t *testing.T) {
			srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if row.accounts && r.Header.Get("Authorization") == "" {
					w.WriteHeader(http.StatusUnauthorized)
					_, _ = w.Write([]byte(`{"errors":[{"code":"UNAUTHORIZED","message":"log in first"}]}`))
					return
				}
				_ = json.NewEncoder(w).Encode(admin.Status{Node: admin.NodeStatus{ID: "1"}, Health: "ok"})
			}))
			defer srv.Close()
			err := clitest.Execute(t.Context(), StatusCommand(), "--server", srv.URL, "--secret-file", row.secretFile)
			if (row.want == "" && err != nil) || (row.want != "" && (err == nil || !strings.Contains(err.Error(), row.want))) {
				t.Errorf("error %v, want %q", err, row.want)
			}
		})
	}
}

// TestStatusFails: a program that looks at the exit code alone hears that the
// node asked is not healthy.
func TestStatusFails(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{nil, {"--json"}} {
		url := statusServer(t, func() (admin.Status, bool) {
			return admin.Status{Node: admin.NodeStatus{ID: "1", Name: "n1"}, Health: "the disk is full"}, true
		})
		err := clitest.Execute(t.Context(), StatusCommand(), append(args, "--server", url)...)
		if err == nil || !strings.Contains(err.Error(), "n1 is not healthy: the disk is full") {
			t.Errorf("status %q: error %v, want what is wrong", args, err)
		}
	}
}

func TestSharesFollowTheWeights(t *testing.T) {
	t.Parallel()
	members := []admin.MemberStatus{{Standing: "in", Weight: 100}, {Standing: "in", Weight: 200}, {Standing: "in"}}
	for i, want := range []string{"33 %", "67 %", "0 %"} {
		if got := formatShare(members[i], members); got != want {
			t.Errorf("the weight %d of 300 has the share %q, want %q", members[i].Weight, got, want)
		}
	}
}
