package upstream

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// A 401 or 403 does not say what the registry refuses. Amazon ECR answers 403 for an expired password, for
// a repository that the account may not read, and for a tag list under a policy that allows only pulls.
// Artifactory answers it for one vulnerable image.

// refusal is what a registry has refused.
type refusal int

const (
	refusedNothing    refusal = iota // another failure, or the page of a firewall
	refusedLogin                     // the password
	refusedRepository                // everything in the repository, which may not exist
	refusedOperation                 // this kind of request, such as a list
	refusedImage                     // this manifest or blob
)

func refusalOf(err error) refusal {
	if errors.Is(err, errPasswordRefused) || errors.Is(err, errAccountRequired) {
		return refusedLogin
	}
	if a, ok := errors.AsType[*statusError](err); ok && errors.Is(err, oci.ErrDenied) {
		return a.refused
	}
	return refusedNothing
}

// IsRefusal reports whether the registry itself, or its token server, denied the request. It is false
// for the 401 or 403 of a firewall or captive portal, which is an outage. If neither IsRefusedLogin nor
// IsRepositoryDenied holds, only one operation or one image was refused.
func IsRefusal(err error) bool { return refusalOf(err) != refusedNothing }

// IsRefusedLogin reports whether err means that the registry refused the credentials, or requires
// credentials and none are configured.
func IsRefusedLogin(err error) bool { return refusalOf(err) == refusedLogin }

// IsRepositoryDenied reports whether the registry or its token server denied a whole repository although
// it did not refuse the credentials. Many registries answer so for a repository that does not exist.
func IsRepositoryDenied(err error) bool { return refusalOf(err) == refusedRepository }

// isRefusalResponse reports whether resp is a 401 or 403 in a form that registries send. It looks
// only at headers, because the response to a HEAD has no body.
func isRefusalResponse(resp *http.Response) bool {
	switch resp.StatusCode {
	case http.StatusUnauthorized:
		_, hasChallenge := selectChallenge(resp.Header)
		return hasChallenge || !isHTML(resp)
	case http.StatusForbidden:
		return hasRegistryHeaders(resp)
	}
	return false
}

func hasRegistryHeaders(resp *http.Response) bool {
	return !isHTML(resp) && (strings.Contains(resp.Header.Get("Content-Type"), "json") || resp.Header.Get("Docker-Distribution-Api-Version") != "")
}

func isHTML(resp *http.Response) bool {
	return strings.Contains(strings.ToLower(resp.Header.Get("Content-Type")), "html")
}

// explainRefusal returns the error for q, which was sent with token and failed with err. If that is a
// refusal, the result says what was refused. A failure to find that out is an outage.
func (r *Registry) explainRefusal(ctx context.Context, q request, token Token, err error) error {
	a, ok := errors.AsType[*statusError](err)
	if !ok || !IsRefusal(err) {
		return err
	}
	explained := *a
	if !a.isTokenServer {
		if explained.refused, err = r.classifyRefusal(ctx, q, token, a); err != nil {
			return err
		}
	}
	if (explained.refused == refusedLogin || explained.refused == refusedRepository) && r.credentials.isHelperEmpty.Load() {
		return r.credentialsError(errors.Join(errHelperEmpty, a)) // the account was not shown, so it was not refused
	}
	if a.isTokenServer {
		return err
	}
	switch explained.refused {
	case refusedLogin:
		return r.credentialsError(errors.Join(errPasswordRefused, &explained))
	case refusedOperation:
		return oci.ErrDenied.Because("%s does not let this account %s", r.cfg.Host, q.describe()).Wrap(&explained)
	case refusedImage:
		return oci.ErrDenied.Because("%s refuses this image of %s: %s", r.cfg.Host, q.repository, a.reason()).Wrap(&explained)
	default:
		return r.deniedRepositoryError(q, &explained)
	}
}

// classifyRefusal finds out what the registry has refused with the answer a to q. Its requests do not count
// as pulls.
func (r *Registry) classifyRefusal(ctx context.Context, q request, token Token, a *statusError) (refusal, error) {
	isContent := q.kind == "manifests" || q.kind == "blobs"
	if isContent && a.namesPolicy() {
		return refusedImage, nil
	}
	if strings.HasPrefix(token.Value, "Basic ") {
		isRefused, err := r.isRefusedAtRoot(ctx, token.Value)
		if err == nil && !isRefused && a.status == http.StatusUnauthorized { // a root that admits everyone proves nothing
			var needsLogin bool
			needsLogin, err = r.isRefusedAtRoot(ctx, "")
			isRefused = !needsLogin
		}
		if isRefused || err != nil {
			return refusedLogin, err
		}
	}
	switch {
	case isContent && a.status == http.StatusUnauthorized:
		return refusedRepository, nil
	case q.method == http.MethodHead, q.kind == "referrers", q.repository == catalogRepository:
		return refusedOperation, nil // a HEAD is repeated as a GET, and referrers are read from their tag
	}
	absent := digest.FromString("flotilla access check")
	if isAllowed, err := r.probeAccess(ctx, q.repository, http.MethodHead, "manifests", absent.String()); !isAllowed {
		return refusedRepository, err
	}
	if !isContent {
		return refusedOperation, nil
	}
	// Some registries look for a manifest before they check the permission, so their 404 is not enough.
	if isAllowed, err := r.probeAccess(ctx, q.repository, http.MethodGet, "tags", "list"); !isAllowed {
		return refusedRepository, err
	}
	return refusedImage, nil
}

// namesPolicy reports whether the answer says that a rule about the image is the reason: Harbor's 412, or
// the message of a mesh, JFrog Xray or Sonatype Firewall. Each phrase has a space, so no name can contain it.
func (a *statusError) namesPolicy() bool {
	message := strings.ToLower(a.message)
	blocked, _ := oci.ParseBlockedMessage(message)
	return a.status == http.StatusPreconditionFailed || blocked != "" ||
		slices.ContainsFunc([]string{"blocking policy", "is quarantined"}, func(phrase string) bool { return strings.Contains(message, phrase) })
}

// probeAccess reports whether the registry answers a request in the repository with its content or with 404.
// It fails if the registry is down or asks to wait.
func (r *Registry) probeAccess(ctx context.Context, repository, method, kind, reference string) (isAllowed bool, err error) {
	q, err := r.newRequest(repository, kind, reference, oci.ErrNotFound)
	if err != nil {
		return false, err
	}
	q.method = method
	if kind == "tags" {
		q.url.RawQuery = "n=1"
	} else {
		q.accept = strings.Join(manifestTypes, ", ")
	}
	resp, _, err := r.sendWithAuth(ctx, q)
	switch {
	case err == nil:
		drainAndClose(resp)
		return true, nil
	case IsSilent(err), errors.Is(err, oci.ErrTooManyRequests), errors.Is(err, errHelperFailed):
		return false, err
	}
	return errors.Is(err, oci.ErrNotFound), nil
}

// isRefusedAtRoot reports whether /v2/ refuses an Authorization header. That route needs no permission, so
// it refuses only a wrong or expired password.
func (r *Registry) isRefusedAtRoot(ctx context.Context, authorization string) (bool, error) {
	resp, err := r.getRoot(ctx, authorization)
	if err != nil {
		return false, err
	}
	return isRefusalResponse(resp) || (resp.StatusCode == http.StatusBadRequest && hasRegistryHeaders(resp)), nil
}

// describe returns what q does, for a message.
func (q request) describe() string {
	switch {
	case q.repository == catalogRepository:
		return "list its repositories"
	case q.method == http.MethodHead:
		return "check the " + q.kind + " of " + q.repository
	}
	return "list the " + q.kind + " of " + q.repository
}
