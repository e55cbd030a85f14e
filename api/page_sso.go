package api

import (
	"errors"
	"log/slog"
	"net/http"
	"net/url"
	"strings"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// ssoLink returns the URL that starts a login through the identity provider. The browser must receive the
// login attempt's cookie from the same host that the provider later redirects to.
func (s *server) ssoLink(r *http.Request, returnPath string) string {
	query := url.Values{"to": {returnPath}}
	if requestStateFrom(r).isAccountRefused { // the provider would otherwise send the same account again, without asking
		query.Set("prompt", "select_account")
	}
	link := auth.SSOPath + "?" + query.Encode()
	if origin, _ := s.Auth.Origin(r); origin == s.Auth.PublicURL() {
		return origin + link
	}
	return link
}

// beginSSO handles GET /login/sso?to=, and redirects to the identity provider. The login starts from a link,
// because the pages' content security policy forbids forms that lead to other sites.
func (s *server) beginSSO(w http.ResponseWriter, r *http.Request) error {
	if err := s.syncAndTreatAsAnonymous(requestStateFrom(r), w, r, "login", false); err != nil {
		return err
	}
	providerURL, err := s.Auth.BeginSSO(w, r, sanitizeRedirectPath(r.URL.Query().Get("to")))
	if err != nil {
		return err
	}
	return redirectSeeOther(w, providerURL)
}

// finishSSO handles GET /login/sso/callback, to which the provider sends the browser.
func (s *server) finishSSO(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	state.isWrite = true
	if err := s.syncAndTreatAsAnonymous(state, w, r, "login", false); err != nil {
		return err
	}
	login, err := s.Auth.FinishSSO(w, r)
	state.returnPath = login.ReturnPath
	if login.Subject != "" {
		state.subject = truncateForLog(login.Name)
		state.auditAttrs = append(state.auditAttrs, slog.String("issuer", login.Issuer), slog.String("sub", truncateForLog(login.Subject)))
		state.auditAttrs = append(state.auditAttrs, s.ssoLoginAttrs(login)...)
	}
	if err != nil {
		// Another error of the provider may mean that it does not support the prompt.
		cause := r.URL.Query().Get("error")
		state.isAccountRefused = login.Issuer != "" && errors.Is(err, oci.ErrDenied) && (cause == "" || cause == "access_denied")
		return err
	}
	state.accountName = login.Principal.Name()
	return redirectSeeOther(w, sanitizeRedirectPath(login.ReturnPath))
}

// handleIssuePasswordForm creates a password for docker, and shows it once.
func (s *server) handleIssuePasswordForm(w http.ResponseWriter, r *http.Request) error {
	state := requestStateFrom(r)
	issue, rights := s.Auth.IssuePassword, "It has your rights in repositories, and cannot manage the registry."
	hasAllRights := r.PostForm.Get("rights") == "all"
	if hasAllRights {
		issue, rights = s.Auth.IssuePasswordWithAllRights, "It has all your rights."
	}
	password, everywhere, err := issue(contextOfSingleUseForm(r, state.accountName), state.principal, auditPasswordLabel(r))
	if err != nil {
		return err
	}
	_, host := s.clientSchemeAndHost(r)
	return s.writeOutcome(w, r, web.Outcome{
		Heading: "Your new password", Secret: password, Warnings: warningsIfNotAllApplied(everywhere),
		Message:  rights + " It works as long as your account does, which each login through the identity provider renews.",
		Commands: []string{formatDockerLogin(state.accountName, host)},
	})
}

// formatDockerLogin returns a command for a POSIX shell, to which some symbols of an address are special.
func formatDockerLogin(account, host string) string {
	if strings.ContainsFunc(account, func(r rune) bool { return r != '@' && r != '+' && auth.IsAddressSymbol(r) }) {
		account = "'" + strings.ReplaceAll(account, "'", `'\''`) + "'"
	}
	return "docker login -u " + account + " " + host
}

// handleRevokePasswordForm revokes one password of the account that is logged in.
func (s *server) handleRevokePasswordForm(w http.ResponseWriter, r *http.Request) error {
	everywhere, err := s.Auth.RevokePassword(r.Context(), requestStateFrom(r).principal, auditPasswordLabel(r))
	switch {
	case err != nil:
		return err
	case !everywhere:
		return s.writeOutcome(w, r, web.Outcome{Heading: "The password was revoked", Warnings: warningsIfNotAllApplied(everywhere)})
	}
	return redirectSeeOther(w, accountPath)
}

// auditPasswordLabel returns the name of the password that a form is about, and adds it to the audit log.
func auditPasswordLabel(r *http.Request) string {
	state := requestStateFrom(r)
	label := r.PostForm.Get("label")
	state.subject, state.auditAttrs = state.accountName, append(state.auditAttrs, slog.String("label", truncateForLog(label)))
	return label
}

// describeSSOAccount returns the single sign-on details of the logged-in account, or nil if the account does
// not come from the identity provider.
func (s *server) describeSSOAccount(r *http.Request) *web.SSOAccount {
	details := s.Auth.DescribeSSOAccount(requestStateFrom(r).principal)
	if details == nil {
		return nil
	}
	view := &web.SSOAccount{Provider: s.Auth.ProviderName(), Link: s.ssoLink(r, accountPath), Groups: details.Groups, CanIssue: details.CanIssue, Lifetime: settings.FormatDuration(details.Lifetime)}
	for _, password := range details.Passwords {
		view.Passwords = append(view.Passwords, web.IssuedPassword(password))
	}
	return view
}
