package api

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/internal/transfer"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

func TestLoginLeadsOnlyToThisHost(t *testing.T) {
	t.Parallel()
	for text, isKept := range map[string]bool{
		"/images/app?q=a#b": true,
		"images":            false, "//other.example": false, "///other.example": false, `/\other.example`: false,
		"https://other.example": false, "javascript:a": false, "/\t/other.example": false, "": false,
	} {
		if got := sanitizeRedirectPath(text); (got == text) != isKept || (!isKept && got != "/") {
			t.Errorf("a login for %q leads to %q, want the path kept: %t", text, got, isKept)
		}
	}
}

func TestEscapesInAPath(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		path                      string
		hasName, hasAccount, want bool
	}{
		{"/a%3ab%3A", false, false, true},
		{"/a%3A%2E", true, false, false},
		{"/a%2Fb", true, false, true},
		{"/a%2Fb", false, false, false},
		{"/a%23b", false, true, true},
		{"/a%23b", true, false, false},
		{"/a%2Eb", false, true, false},
	} {
		u, err := url.Parse(row.path)
		if err != nil {
			t.Fatal(err)
		}
		if got := hasOnlyAllowedEscapes(u, row.hasName, row.hasAccount); got != row.want {
			t.Errorf("%+v: allowed is %t", row, got)
		}
	}
}

func TestRoutesThatAreOpenToSites(t *testing.T) {
	t.Parallel()
	for route, want := range map[string]bool{SiteListRoute: true, siteReportRoute: true, "tags": false, "admin": false} {
		if got := isOpenToSites(route, "/flotilla/v1/any"); got != want {
			t.Errorf("the route %q of the admin API is open to sites: %t, want %t", route, got, want)
		}
	}
}

func TestNamesOfAMember(t *testing.T) {
	t.Parallel()
	member := metadata.Member{Name: "n1.inner", Address: "10.0.0.1:7000"}
	for host, want := range map[string]bool{
		"N1.inner:5000": true, "10.0.0.1:5000": true, "n1.lan:5000": true,
		"n1.inner:5001": false, "10.0.0.2:5000": false, "n3.lan:5000": false, "n1.example:5000": false, "n1:5000": false,
	} {
		if got := isHostOfMember(member, host, "n2.lan:5000"); got != want {
			t.Errorf("%s names the member: %t, want %t", host, got, want)
		}
	}
}

// namingMirror has the upstream up.example, or with isWildcard all hosts, and has taken over old.example.
type namingMirror struct {
	Mirror
	isWildcard bool
}

func (m namingMirror) Resolve(host, name string) (string, bool) {
	if host != "" {
		name = host + "/" + name
	}
	if name == "up.example/short" {
		return "up.example/library/short", true
	}
	return name, strings.HasPrefix(name, "up.example/") || (m.isWildcard && strings.Contains(name, "/"))
}

func (namingMirror) TakenOverName(host, name string) (string, bool) {
	return "old.example/" + strings.TrimPrefix(name, "old.example/"), host == "old.example" || (host == "" && strings.HasPrefix(name, "old.example/"))
}

func (namingMirror) HasCentre() (has, isOffline bool) { return false, false }

func (namingMirror) CentreNames() []string { return []string{"centre.example"} }

func TestWhichServiceIsAPrefixOfThePath(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		host             string
		isWildcard, want bool
	}{
		{"up.example", false, true},
		{"old.example", false, true},
		{"other.example", false, false},
		{"other.example", true, true},
		{"localhost", true, true},
		{"host_5000", true, true},
		{"flotilla", true, false},
		{"other.example:5000", true, false},
		{"other.example/a", true, false},
	} {
		s := &server{Config: Config{Mirror: namingMirror{isWildcard: row.isWildcard}}}
		if got := s.isHostPrefix(row.host); got != row.want {
			t.Errorf("%+v: it is a prefix: %t", row, got)
		}
	}
}

// TestNamesOfThisRegistry needs neither the members nor the client's origin, so the server has no other parts.
func TestNamesOfThisRegistry(t *testing.T) {
	t.Parallel()
	s := &server{Config: Config{RegistryName: "own.example", Mirror: namingMirror{isWildcard: true}}}
	longest := strings.Repeat("a", 255)
	for _, row := range []struct {
		ns, name, want string
		err            error
	}{
		{"", "app", "app", nil},
		{"", "up.example/short", "up.example/library/short", nil},
		{"", "App", "", oci.ErrNameInvalid},
		{"own.example", "app", "app", nil},
		{"own.example", "up.example/short", "up.example/library/short", nil},
		{"centre.example", "app", "app", nil},
		{"old.example", "app", "old.example/app", nil},
		{"old.example", longest, "", oci.ErrNameInvalid},
	} {
		w := httptest.NewRecorder()
		got, err := s.resolveRepository(w, httptest.NewRequest("GET", "/v2/?ns="+row.ns, nil), row.name)
		if !errors.Is(err, row.err) || (err == nil && (got != row.want || w.Header().Get("OCI-Namespace") != row.ns)) {
			t.Errorf("%.20s in %q: got %.20q, %v and %v; want %q and %v", row.name, row.ns, got, err, w.Header(), row.want, row.err)
		}
	}
}

// oneAccount is the settings of a mesh with one account, or with isOpen none.
type oneAccount struct {
	settings.Store
	isOpen bool
}

func (oneAccount) Version() uint64            { return 1 }
func (oneAccount) Sync(context.Context) error { return nil }

func (s oneAccount) List(prefix string) ([]settings.Record, error) {
	if s.isOpen || prefix != "auth/" {
		return nil, nil
	}
	return []settings.Record{{Key: "auth/account/ann", Value: []byte("{}")}}, nil
}

func TestTransferBelongsToItsAccount(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		owner           string
		isOpen, isFound bool
	}{
		{auth.OperatorName, false, true},
		{"ann", false, false},
		{"ann", true, true},
	} {
		authority, err := auth.New(auth.Config{
			Settings: oneAccount{isOpen: row.isOpen}, Mesh: func() string { return "mesh" }, Cost: 4, Log: slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}
		s := &server{Config: Config{Auth: authority, Admin: Admin{Check: func(string) error { return nil }}}}

		ctx, _ := withRequestState(t.Context())
		r := httptest.NewRequestWithContext(ctx, "GET", "/flotilla/v1/transfer", nil)
		r.Header.Set("Authorization", "Bearer 1.good")
		r.Header.Set(transfer.Header, strings.Repeat("A", 26))
		begun := s.transfers.Begin(r, backupTransfers, row.owner)

		var found *transfer.Transfer
		err = s.requireOwnTransfer(func(_ http.ResponseWriter, _ *http.Request, own *transfer.Transfer) error {
			found = own
			return nil
		})(httptest.NewRecorder(), r)
		if (found == begun) != row.isFound || (err == nil) != row.isFound {
			t.Errorf("the operator asks for a transfer of %s, in a mesh that is open: %t; got %v, want it found: %t", row.owner, row.isOpen, err, row.isFound)
		}
	}
}

func TestOperationsWithADryRun(t *testing.T) {
	t.Parallel()
	s := &server{operations: openapi.Operations()}
	var supported []string
	for route, op := range s.operations {
		method, path, _ := strings.Cut(route, " ")
		router := mux.NewRouter()
		router.Path(path).HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if err := s.checkDryRunSupported(r); err != nil {
				t.Errorf("%s without a dry run: %v", route, err)
			}

			err := s.checkDryRunSupported(r.WithContext(oci.WithDryRun(r.Context(), true)))
			if err == nil {
				supported = append(supported, op.ID)
			} else if slices.Contains(op.Switches, "dry-run") {
				t.Errorf("%s declares a dry run, but refuses it: %v", route, err)
			}
		})
		router.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(method, strings.NewReplacer("{", "", "}", "").Replace(path), nil))
	}

	for id, want := range map[string]bool{
		"addPin": true, "removeAccount": true, "setTeamRules": true,
		"addAccount": false, "addBlock": false, "replayWebhook": false, "deleteMany": false, "deleteReference": false,
	} {
		if slices.Contains(supported, id) != want {
			t.Errorf("%s has a dry run in its URL: %t, want %t", id, !want, want)
		}
	}
}

func TestDryRunPrefixBecomesTheRealRoute(t *testing.T) {
	t.Parallel()
	for target, want := range map[string]string{
		"/flotilla/v1/dry-run/accounts/a%3Ab":           "/flotilla/v1/accounts/a%3Ab",
		"/flotilla/v1/dry-run/pins":                     "/flotilla/v1/pins",
		"/flotilla/v1/dry-runs":                         "/flotilla/v1/dry-runs",
		"/flotilla/v1/dry-run/a%3A/flotilla/v1/dry-run": "/flotilla/v1/a%3A/flotilla/v1/dry-run",
	} {
		withDryRunRewrite(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			if r.URL.EscapedPath() != want || oci.IsDryRun(r.Context()) != (target != want) || oci.IsDryRun(withoutDryRun(r).Context()) {
				t.Errorf("%s became %s, with a dry run: %t; want %s, and no dry run for its login", target, r.URL.EscapedPath(), oci.IsDryRun(r.Context()), want)
			}
		})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("DELETE", target, nil))
	}
}
