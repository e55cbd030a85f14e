package api

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"time"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/internal/once"
	"github.com/flotilla-registry/flotilla/api/web"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// abandonedFormTimeout is how long a form goes on after its browser has left. A second click ends the first
// request, whose change may be committed all the same.
const abandonedFormTimeout = 15 * time.Second

// submitOnce is the guard of every form. A request that repeats the ID, the session and the values of another gets that
// one's response. A repeat can also reach another node, or come late, so h must act only on the state that its form
// has shown.
func (s *server) submitOnce(h handler) handler {
	return func(w http.ResponseWriter, r *http.Request) error {
		body, err := readAdminBody(r)
		if err != nil {
			return err
		}
		r.Body = io.NopCloser(bytes.NewReader(body))

		fields, _ := url.ParseQuery(string(body)) // h refuses a malformed form
		if fields.Get(web.FormIDField) == "" {
			return h(w, r)
		}

		var failure error
		earlier, err := s.formResults.Do(r.Context(), identifySubmission(r, body), func() *once.Response {
			ctx, cancel := outlastClient(r.Context())
			defer cancel()

			recorder := &once.Recorder{ResponseWriter: w}
			detached := r.WithContext(ctx)
			failure = h(recorder, detached)
			if failure != nil {
				r.PostForm = detached.PostForm // the page with the refusal shows what was typed
				return nil
			}
			return recorder.Result(requestStateFrom(r).accountName)
		})
		switch {
		case err != nil:
			return oci.ErrUnavailable.Wrap(err)
		case earlier != nil:
			return s.repeatResponse(w, r, earlier)
		}
		return failure
	}
}

// identifySubmission includes the credentials, so that a secret in the response reaches no other session.
func identifySubmission(r *http.Request, body []byte) once.Key {
	return sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q", auth.SessionToken(r), r.Header.Get("Authorization"), r.URL.RequestURI(), body))
}

// outlastClient returns a context that ends abandonedFormTimeout after that of a request.
func outlastClient(request context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(request))
	stop := context.AfterFunc(request, func() { time.AfterFunc(abandonedFormTimeout, cancel) })
	return ctx, func() {
		stop()
		cancel()
	}
}

// repeatResponse sends the response to an earlier request, if the sender is still logged in as its account.
func (s *server) repeatResponse(w http.ResponseWriter, r *http.Request, earlier *once.Response) error {
	// A change of the password has ended the session itself, and its response holds no secret.
	if earlier.SetsCookie() {
		earlier.Send(w)
		return nil
	}

	state := requestStateFrom(r)
	state.auditAttrs = append(state.auditAttrs, slog.Bool("repeated", true))
	if err := s.syncAndAuthenticate(state, w, r, formAction, true); err != nil {
		return err
	}
	if state.accountName != earlier.Account {
		return oci.ErrDenied.Because("another account has sent this form; reload the page")
	}

	earlier.Send(w)
	return nil
}
