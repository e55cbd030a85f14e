package auth

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/idp"
)

// A client with a password gets a new token when its old one expires during an upload. A workload cannot,
// because its password has expired too. So the URL of its upload session has a ticket: proof that this login was
// valid in this session. The ticket and the expired credential count only together, and only for that session.
// Every node can check a ticket, and ReplaceKeys ends all of them.
const (
	uploadTicketParam = "ticket"
	uploadGracePeriod = 24 * time.Hour // from the expiry of the login, so no request extends it
)

// UploadQuery returns the query parameter that the URL of p's upload session needs, or "" for none. repo is the
// repository's name in the mesh, and id the session's.
func (a *Authority) UploadQuery(ctx context.Context, p Principal, repo, id string) string {
	if p.workload == nil {
		return ""
	}
	k, err := a.ensureSigningKey(ctx)
	if err != nil { // without a quorum; the upload can still finish in time
		return ""
	}
	return uploadTicketParam + "=" + a.signUploadTicket(k, p, repo, id)
}

func (a *Authority) signUploadTicket(k tokenKey, p Principal, repo, id string) string {
	w := p.workload
	h := hmac.New(sha256.New, k.Key)
	fmt.Fprintf(h, "upload ticket %q %d", []string{a.meshID(), repo, id, p.name, p.generation, w.Issuer, w.Subject, w.Binding, w.Key}, w.Expiry)
	return k.ID + "." + base64.RawURLEncoding.EncodeToString(h.Sum(nil)[:compactMACSize])
}

// IdentifyUploader is Identify for a request to an upload session. It also accepts the expired credentials of a
// workload if r has their ticket from UploadQuery. The result must serve no other purpose than this session.
func (a *Authority) IdentifyUploader(r *http.Request, repo, id string) (Principal, error) {
	ticket := r.URL.Query().Get(uploadTicketParam)
	s, err := a.currentSnapshot()
	if err != nil || ticket == "" {
		return a.Identify(r)
	}
	p, ok := a.identifyExpiredWorkload(r, s)
	if !ok {
		return a.Identify(r)
	}
	keyID, _, _ := strings.Cut(ticket, ".")
	if _, isKnown := s.keys.findByID(keyID); !isKnown && isValidKeyID(keyID) {
		if s, err = a.syncForUnknownKey(r.Context()); err != nil {
			return Principal{}, err
		}
	}
	if k, ok := s.keys.findByID(keyID); !ok || !hmac.Equal([]byte(ticket), []byte(a.signUploadTicket(k, p, repo, id))) {
		return a.Identify(r)
	}
	if _, err := a.revalidatePrincipal(s, p); err != nil {
		return Principal{}, err
	}
	return p, nil
}

// identifyExpiredWorkload returns the sender of r if that is a workload whose login has expired less than
// uploadGracePeriod ago.
func (a *Authority) identifyExpiredWorkload(r *http.Request, s *snapshot) (p Principal, ok bool) {
	if len(r.Header.Values("Authorization")) != 1 {
		return Principal{}, false
	}
	if robot, password, isBasic := readBasicCredentials(r); isBasic {
		return a.identifyExpiredPassword(r.Context(), s, robot, password)
	}
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return Principal{}, false
	}
	v, err := a.verifyTokenWithGrace(r.Context(), strings.Trim(token, " "), accessTokenType, uploadGracePeriod)
	if err != nil || !v.workload.hasExpired(a.now()) {
		return Principal{}, false
	}
	return Principal{name: v.subject, generation: v.generation, token: v, workload: v.workload}, true
}

// identifyExpiredPassword is identifyExpiredWorkload for a robot's name and password.
func (a *Authority) identifyExpiredPassword(ctx context.Context, s *snapshot, robot, password string) (p Principal, ok bool) {
	password = strings.TrimSpace(password)
	if !isWorkloadToken(password) || len(password) > maxWorkloadTokenLength {
		return Principal{}, false
	}
	if strings.HasPrefix(password, exchangedPasswordPrefix) {
		p, err := a.identifyExchangedPassword(ctx, robot, password, uploadGracePeriod)
		return p, err == nil && p.workload.hasExpired(a.now())
	}
	issuer, expiry, err := idp.ReadUnverified(password)
	if age := a.now().Sub(expiry); err != nil || age < 0 || age >= uploadGracePeriod {
		return Principal{}, false
	}
	login, err := a.matchTrustEntries(ctx, s, issuer, robot, password, expiry.Add(-time.Second))
	if err == nil {
		p, err = a.principalOfWorkload(s, robot, login)
	}
	return p, err == nil && p.workload.hasExpired(a.now())
}
