package webhook

import (
	"crypto/subtle"
	"errors"
	"net/url"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

// redactedPath stands for the credentials, path and query of a URL. Many receivers have a token in one
// of them, so they are treated like the secret.
const redactedPath = "/***"

var errUnreadable = errors.New("its URL or secret was encrypted with another secret of the mesh: enter them again with flotilla webhook set NAME --url URL --secret-stdin")

// urlSealContext and secretSealContext bind an encrypted value to its webhook and field.
func urlSealContext(name string) string    { return "webhook URL " + name }
func secretSealContext(name string) string { return "webhook secret " + name }

// redactURL returns the part of a valid URL that may be shown.
func redactURL(text string) string {
	origin := originOf(text)
	if text == origin || text == origin+"/" {
		return text
	}
	return origin + redactedPath
}

// originOf returns the scheme and the host of a URL, or "" if it is not valid.
func originOf(text string) string {
	u, err := url.Parse(text)
	if err != nil {
		return ""
	}
	return u.Scheme + "://" + u.Host
}

// unseal returns the whole URL and the secret of a webhook, or errUnreadable.
func (s *store) unseal(h *hook) (target, secret string, err error) {
	target = h.URL
	if h.SealedURL != nil {
		target, _, err = s.cfg.Unseal(urlSealContext(h.Name), h.SealedURL)
	}
	if err == nil && h.SealedSecret != nil {
		secret, _, err = s.cfg.Unseal(secretSealContext(h.Name), h.SealedSecret)
	}
	if err != nil {
		return "", "", errUnreadable
	}
	return target, secret, nil
}

// omitUnchangedSecrets returns w with the stored, redacted URL and without the secret, where these equal the
// values in old. Applying a document that repeats them then changes nothing.
func (s *store) omitUnchangedSecrets(w admin.Webhook, old *hook) admin.Webhook {
	isEqual := func(a, b string) bool { return subtle.ConstantTimeCompare([]byte(a), []byte(b)) == 1 }
	target, secret, err := s.unseal(old)
	if w.URL == "" || (err == nil && isEqual(w.URL, target)) {
		w.URL = old.URL
	}
	if w.URL == old.URL && err == nil && isEqual(w.Secret, secret) {
		w.Secret = ""
	}
	return w
}

// warnOfDroppedLogin warns if the normalized webhook w has a new URL without the user and password that the
// URL of old has. No command shows them, so they are easily forgotten.
func (s *store) warnOfDroppedLogin(p *settings.Plan, old *hook, w admin.Webhook) {
	hasLogin := func(text string) bool {
		u, err := url.Parse(text)
		return err == nil && u.User != nil
	}
	if target, _, _ := s.unseal(old); w.URL != old.URL && hasLogin(target) && !hasLogin(w.URL) {
		p.Warnf("the former URL of the webhook %s had a user and a password, and the new one has none", w.Name)
	}
}

// setAndSeal copies the settings of the normalized webhook w into r, and encrypts the secret and any
// confidential URL. If w omits the secret, the stored secret is kept unless the URL changes, because it must
// not reach another receiver. keepsSecret states that the receiver is the same.
func (s *store) setAndSeal(p *settings.Plan, r *record, w admin.Webhook, keepsSecret bool) (err error) {
	if w.URL != r.URL {
		if r.SealedSecret != nil && w.Secret == "" && !keepsSecret {
			p.Warnf("the stored secret of the webhook %s is dropped, because its URL changes: give the secret again", w.Name)
			r.SealedSecret = nil
		}
		r.SealedURL = nil
		if w.URL != redactURL(w.URL) {
			r.SealedURL, err = s.cfg.Seal(urlSealContext(w.Name), w.URL)
		}
	}
	if err == nil && w.Secret != "" {
		r.SealedSecret, err = s.cfg.Seal(secretSealContext(w.Name), w.Secret)
	}
	r.Webhook = w
	r.URL = redactURL(w.URL)
	r.Secret = ""
	return err
}

// SecretKinds declares the confidential values of webhooks.
func SecretKinds() []sealed.Kind {
	return []sealed.Kind{
		{Name: "webhook-url", What: "a webhook's URL with a path, a query or a login", Where: sealed.Encrypted,
			Replace: "get a new one from the receiver, and run `flotilla webhook set NAME --url URL`",
			Purpose: urlSealContext(".+"), List: sealed.InRows(settingsPrefix, "sealedURL", urlSealContext)},
		{Name: "webhook-secret", What: "a webhook's secret", Where: sealed.Encrypted,
			Replace: "change it at the receiver, and run `flotilla webhook set NAME --secret-stdin`",
			Purpose: secretSealContext(".+"), List: sealed.InRows(settingsPrefix, "sealedSecret", secretSealContext)},
	}
}
