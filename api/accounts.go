package api

import (
	"encoding/json"
	"io"
	"log/slog"
	"net/http"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
)

// The admin calls about accounts and policy. Their JSON is auth's: NewAccount
// and the types beside it.

// maxForm bounds the bodies of these calls; a policy document has a bound of its
// own below it.
const maxForm = 256 << 10

// token answers GET and POST of the token endpoint.
func (s *server) token(w http.ResponseWriter, r *http.Request) error {
	v := visitOf(r)
	v.action = "login"
	keepPace(r, 0)
	who, err := s.Auth.TokenIf(w, r, func(who auth.Principal) error {
		v.who = who // a login counts for its account, not for the address that many share
		return s.admitted(v, w, r)
	})
	v.name = who.Name()
	return err
}

func (s *server) listAccounts(w http.ResponseWriter, _ *http.Request) error {
	all, err := s.Auth.Accounts()
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, auth.AccountList{Accounts: some(all)})
}

func (s *server) addAccount(w http.ResponseWriter, r *http.Request) error {
	var in auth.NewAccount
	if err := readJSON(r, &in); err != nil {
		return err
	}
	made, err := s.Auth.Add(r.Context(), visitOf(r).name, in)
	if err != nil {
		return err
	}
	visitOf(r).subject = in.Name
	made.Rules = s.Auth.RulesAbout(in.Name)
	return writeJSON(w, http.StatusCreated, made)
}

func (s *server) rotateAccount(w http.ResponseWriter, r *http.Request) error {
	var in auth.NewSecret
	if err := readJSON(r, &in); err != nil {
		return err
	}
	made, err := s.Auth.Rotate(r.Context(), visitOf(r).name, mux.Vars(r)["account"], in)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, made)
}

// setAccountAdmin handles /flotilla/v1/accounts/NAME/admin: PUT makes the account an
// administrator, and DELETE makes it an ordinary account.
func (s *server) setAccountAdmin(w http.ResponseWriter, r *http.Request) error {
	v, isAdmin := visitOf(r), r.Method == http.MethodPut
	account, everywhere, err := s.Auth.SetAdmin(r.Context(), v.name, mux.Vars(r)["account"], isAdmin)
	if err != nil {
		return err
	}
	v.done = append(v.done, slog.Bool("admin", isAdmin))
	return writeJSON(w, http.StatusOK, auth.MadeAccount{Account: account, Everywhere: everywhere})
}

// removeAccount answers DELETE of an account; ?last= says that it may be the
// last one.
func (s *server) removeAccount(w http.ResponseWriter, r *http.Request) error {
	name := mux.Vars(r)["account"]
	everywhere, err := s.Auth.RemoveAccount(r.Context(), visitOf(r).name, name, r.URL.Query().Has("last"))
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, auth.Done{Everywhere: everywhere, Rules: s.Auth.RulesAbout(name)})
}

// revokeTokens answers DELETE of all tokens that were given out so far.
func (s *server) revokeTokens(w http.ResponseWriter, r *http.Request) error {
	everywhere, err := s.Auth.ReplaceKeys(r.Context(), visitOf(r).name)
	return settled(w, everywhere, err)
}

// settled answers a change of accounts or access policy.
func settled(w http.ResponseWriter, everywhere bool, err error) error {
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, auth.Done{Everywhere: everywhere})
}

// readBody returns the whole body, if its sender still may when it has come.
func readBody(r *http.Request) ([]byte, error) {
	keepPace(r, maxForm)
	b, err := io.ReadAll(io.LimitReader(r.Body, maxForm+1))
	switch {
	case err != nil:
		return nil, oci.ErrSizeInvalid.Because("the request body ended early").Wrap(err)
	case len(b) > maxForm:
		return nil, oci.ErrUnsupported.Because("the request body is larger than %d KiB", maxForm>>10)
	}
	return b, stillMay(r)
}

func readJSON(r *http.Request, into any) error {
	b, err := readBody(r)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(b, into); err != nil {
		return oci.ErrUnsupported.Because("the request body is not the JSON that this endpoint expects").Wrap(err)
	}
	return nil
}
