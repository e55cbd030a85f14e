package api

import (
	"cmp"
	"context"
	"log/slog"
	"mime"
	"net/http"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// formAction is the audited action of a page with forms.
const formAction = "manage"

// formHandlers maps the value of a form's hidden field "form" to its handler. A handler reads its
// fields from r.PostForm, leaves the decision to package auth, and ends with redirectSeeOther or
// writeOutcome.
type formHandlers map[string]handler

// pageWithForms returns the handlers of a page whose forms are posted to the page's own URL. Forms need no
// server-side state, so any node accepts them. Cross-site submissions have already been refused by dispatch.
// If a form is refused, the page is shown again with the reason.
func (s *server) pageWithForms(buildView viewBuilder, forms formHandlers) methodHandlers {
	servePage := func(w http.ResponseWriter, r *http.Request) error {
		view, err := buildView(r)
		if err != nil {
			return err
		}
		return s.pages.Write(w, http.StatusOK, view)
	}
	submitForm := func(w http.ResponseWriter, r *http.Request) error {
		if err := readPageForm(r); err != nil {
			return err
		}
		name := r.PostForm.Get("form")
		state := requestStateFrom(r)
		submit := forms[name]
		if submit == nil {
			return oci.ErrUnsupported.Because("this node does not know the form %.40q; reload the page", name)
		}
		state.form = name
		state.formPage = buildView
		state.auditAttrs = append(state.auditAttrs, slog.String("form", name))
		return submit(w, r)
	}
	return methodHandlers{"GET": s.requireSession(servePage), "POST": s.requireSession(submitForm)}
}

// requireSession allows only browsers that have logged in. A token, which is meant for images, and a
// client certificate, which identifies a machine, must not be enough to obtain a secret.
func (s *server) requireSession(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		state := requestStateFrom(r)
		state.returnsToPage = true
		if err := s.syncAndAuthenticate(state, w, r, formAction, r.Method == http.MethodPost); err != nil {
			return err
		}
		if !s.Auth.HasAccounts() {
			return oci.ErrNotFound.Because("this registry has no accounts; flotilla user add NAME --admin creates the first one")
		}
		if !auth.HasSessionCookie(r) {
			return oci.ErrUnauthorized.Because("this page needs a login")
		}
		state.authorize = func() error {
			_, err := s.Auth.SessionOf(r)
			return err
		}
		return h(w, r)
	}
}

// readPageForm parses the request body into r.PostForm.
func readPageForm(r *http.Request) error {
	if mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); mediaType != "application/x-www-form-urlencoded" {
		return oci.ErrUnsupported.Because("the request body must be application/x-www-form-urlencoded")
	}
	b, err := readAdminBody(r)
	if err != nil {
		return err
	}
	if r.PostForm, err = url.ParseQuery(string(b)); err != nil { // the cause may quote a password
		return oci.ErrUnsupported.Because("the form in the request body is malformed")
	}
	return nil
}

// contextOfSingleUseForm returns the context for a change of an account that a reload or a second
// click must not repeat, such as a new secret. The form's field "version" must hold the
// auth.Authority.AccountVersion that the page showed.
func contextOfSingleUseForm(r *http.Request, account string) context.Context {
	return auth.WithAccountVersion(r.Context(), account, r.PostForm.Get("version"))
}

// writeOutcome responds to a form with its result. A secret is in this response only: it is never
// part of a URL or a cookie, and browsers do not store pages.
func (s *server) writeOutcome(w http.ResponseWriter, r *http.Request, outcome web.Outcome) error {
	outcome.Frame, outcome.Back = s.newPageFrame(r, outcome.Heading), cmp.Or(outcome.Back, r.URL.RequestURI())
	outcome.Plain = s.isRemotePlainHTTP(r)
	return s.pages.Write(w, http.StatusOK, outcome)
}

// leadToImages ends a form at the page of repo or of one of its images, which takes the right act. Without it, the
// form's success would look like a refusal, so the sender gets only the heading.
func (s *server) leadToImages(w http.ResponseWriter, r *http.Request, repo string, act auth.Action, page, heading string) error {
	if s.isAllowedOrOperator(r, repo, act) {
		return redirectSeeOther(w, page)
	}
	return s.writeOutcome(w, r, web.Outcome{Heading: heading, Back: "/"})
}

// rebuildPageOfRefusedForm returns the page from which a form came, with the reason for its refusal.
// It returns nil for other requests, and if the account may not see the page.
func rebuildPageOfRefusedForm(r *http.Request, reason string) web.View {
	state := requestStateFrom(r)
	if state.formPage == nil {
		return nil
	}
	state.formRefusal = reason
	view, err := state.formPage(r)
	if err != nil {
		return nil
	}
	return view
}

// warningsIfNotAllApplied returns a warning if a live node has not applied a stored change.
func warningsIfNotAllApplied(everywhere bool) []string {
	if everywhere {
		return nil
	}
	return []string{"The change is stored, but some nodes have not applied it yet."}
}
