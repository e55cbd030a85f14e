package api

import (
	"net/http"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// accountPath is the page of one's own account. Repositories have their pages below /images/.
const accountPath = "/account"

// buildAccountView collects the data of GET /account.
func (s *server) buildAccountView(r *http.Request) (web.View, error) {
	name := requestStateFrom(r).principal.Name()
	view := web.OwnAccount{Frame: s.newPageFrame(r, "Your account"), Version: s.Auth.AccountVersion(name), Plain: s.isRemotePlainHTTP(r)}
	view.Here, view.SSO = accountPath, s.describeSSOAccount(r)
	accounts, err := s.Auth.Accounts()
	for _, account := range accounts {
		if account.Name == name {
			view.Own = account
		}
	}
	view.HasPassword = view.Own.Kind == admin.UserAccount
	return view, err
}

// handlePasswordForm changes the password of the account that is logged in, which ends its sessions.
func (s *server) handlePasswordForm(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	state.subject = state.principal.Name()
	if r.PostForm.Get("new") != r.PostForm.Get("repeated") {
		return oci.ErrUnsupported.Because("the two new passwords differ")
	}
	everywhere, err := s.Auth.ChangePassword(r, state.principal, admin.PasswordChange{Old: r.PostForm.Get("current"), New: r.PostForm.Get("new")})
	if err != nil {
		return err
	}
	http.SetCookie(w, auth.EndSession(s.clientUsesHTTPS(r)))
	state.principal = auth.Principal{} // the page's header must not show the session that has just ended
	return s.writeOutcome(w, r, web.Outcome{
		Heading: "Your password was changed", Message: "Log in again with the new password, here and in your clients.",
		Warnings: warningsIfNotAllApplied(everywhere),
	})
}
