package api

import (
	"log/slog"
	"net/http"
	"strings"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// issueToken handles GET and POST of /v2/token and /token.
func (s *server) issueToken(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	state.action = "login"
	requireMinBodyRate(r, 0)
	principal, err := s.Auth.ServeToken(w, r, s.newScopeResolver(w, r), func(principal auth.Principal) error {
		state.principal = principal // rate-limit a login by account, because many clients may share an address
		return s.applyRateLimit(state, w, r)
	})
	state.accountName = auth.ActorName(principal.Name())
	return err
}

// exchangeToken handles POST /flotilla/v1/tokens/exchange.
func (s *server) exchangeToken(w http.ResponseWriter, r *http.Request) error {
	password, err := s.Auth.ExchangeToken(r.Context(), requestStateFrom(r).principal)
	if err != nil {
		return s.addAuthChallenge(w, r, err)
	}
	return writeJSON(w, http.StatusOK, password)
}

func (s *server) listAccounts(w http.ResponseWriter, r *http.Request) error {
	list, err := s.managerFor(r).Accounts()
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

func (s *server) addAccount(w http.ResponseWriter, r *http.Request) error {
	var in admin.NewAccount
	if err := decodeJSONBody(r, &in); err != nil {
		return err
	}
	made, err := s.managerFor(r).Add(r.Context(), in)
	if err != nil {
		return err
	}
	requestStateFrom(r).subject = in.Name
	return writeJSON(w, http.StatusCreated, made)
}

func (s *server) rotateAccountSecret(w http.ResponseWriter, r *http.Request) error {
	var in admin.NewSecret
	if err := decodeJSONBody(r, &in); err != nil {
		return err
	}
	made, err := s.managerFor(r).Rotate(r.Context(), mux.Vars(r)["account"], in)
	if err != nil {
		return err
	}
	if state := requestStateFrom(r); !made.Account.OldSecretExpires.IsZero() {
		state.auditAttrs = append(state.auditAttrs, slog.Time("oldSecretExpires", made.Account.OldSecretExpires))
	}
	return writeJSON(w, http.StatusOK, made)
}

// revokeOldSecrets handles DELETE /flotilla/v1/accounts/NAME/secrets/old.
func (s *server) revokeOldSecrets(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("changes", "end old secrets"))
	done, err := s.managerFor(r).EndOldSecrets(r.Context(), mux.Vars(r)["account"])
	return writeChangeResult(w, done.Everywhere, err)
}

func (s *server) setAccountGroups(w http.ResponseWriter, r *http.Request) error {
	var in admin.AccountGroups
	if err := decodeJSONBody(r, &in); err != nil {
		return err
	}
	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.String("groups", truncateForLog(strings.Join(in.Groups, ", "))))
	done, err := s.managerFor(r).SetGroups(r.Context(), mux.Vars(r)["account"], in.Groups)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, done)
}

// changeOwnPassword handles POST /flotilla/v1/password.
func (s *server) changeOwnPassword(w http.ResponseWriter, r *http.Request) error {
	var in admin.PasswordChange
	if err := decodeJSONBody(r, &in); err != nil {
		return err
	}
	state := requestStateFrom(r)
	if state.isOperator {
		return oci.ErrUnsupported.Because("the mesh's secret is not an account; use flotilla user rotate to set a user's password")
	}
	state.action = "password"
	everywhere, err := s.Auth.ChangePassword(r, state.principal, in)
	return writeChangeResult(w, everywhere, s.addAuthChallenge(w, r, err))
}

// setAccountAdmin handles /flotilla/v1/accounts/NAME/admin: PUT makes the account an
// administrator, and DELETE makes it an ordinary account.
func (s *server) setAccountAdmin(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	isAdmin := r.Method == http.MethodPut
	account, everywhere, err := s.Auth.SetAdmin(r.Context(), state.accountName, mux.Vars(r)["account"], isAdmin)
	if err != nil {
		return err
	}
	state.auditAttrs = append(state.auditAttrs, slog.Bool("admin", isAdmin))
	return writeJSON(w, http.StatusOK, admin.MadeAccount{Account: account, Everywhere: everywhere})
}

// removeAccount handles DELETE /flotilla/v1/accounts/NAME. Removing the last account requires
// ?last=.
func (s *server) removeAccount(w http.ResponseWriter, r *http.Request) error {
	done, err := s.managerFor(r).Remove(r.Context(), mux.Vars(r)["account"], isSwitchOn(r, "last"))
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, done)
}

// revokePasswords handles DELETE /flotilla/v1/accounts/NAME/passwords, for an account of the identity
// provider.
func (s *server) revokePasswords(w http.ResponseWriter, r *http.Request) error {
	everywhere, err := s.Auth.RevokeAllPasswords(r.Context(), requestStateFrom(r).accountName, mux.Vars(r)["account"])
	return writeChangeResult(w, everywhere, err)
}

// blockName handles POST /flotilla/v1/blocked-names. ?dry-run= changes nothing.
func (s *server) blockName(w http.ResponseWriter, r *http.Request) error {
	var in admin.NewBlockedName
	if err := decodeJSONBody(r, &in); err != nil {
		return err
	}
	requestStateFrom(r).subject = truncateForLog(in.Name)
	blocked, err := s.managerFor(r).Block(r.Context(), in, oci.IsDryRun(r.Context()))
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, blocked)
}

// unblockName handles DELETE /flotilla/v1/blocked-names?name=.
func (s *server) unblockName(w http.ResponseWriter, r *http.Request) error {
	name := r.URL.Query().Get("name")
	requestStateFrom(r).subject = truncateForLog(name)
	done, err := s.managerFor(r).Unblock(r.Context(), name)
	return writeChangeResult(w, done.Everywhere, err)
}

// releaseNames handles POST /flotilla/v1/released-names.
func (s *server) releaseNames(w http.ResponseWriter, r *http.Request) error {
	var in admin.NameRelease
	if err := decodeJSONBody(r, &in); err != nil {
		return err
	}
	requestStateFrom(r).subject = truncateForLog(in.Name)
	released, err := s.managerFor(r).Release(r.Context(), in)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, released)
}

// revokeTokens handles DELETE /flotilla/v1/tokens, which invalidates all tokens and sessions issued
// so far.
func (s *server) revokeTokens(w http.ResponseWriter, r *http.Request) error {
	everywhere, err := s.Auth.ReplaceKeys(r.Context(), requestStateFrom(r).accountName)
	return writeChangeResult(w, everywhere, err)
}

// writeChangeResult responds with admin.Done, or returns err if the change failed.
func writeChangeResult(w http.ResponseWriter, everywhere bool, err error) error {
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.Done{Everywhere: everywhere})
}

// readAdminBody reads the whole request body, and then checks that the sender is still authorized.
func readAdminBody(r *http.Request) ([]byte, error) { return readBodyUpTo(r, maxAdminBodySize) }
