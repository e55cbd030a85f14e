package upstreams

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// certificateWarningPeriod is how long before its expiry a client certificate causes a warning.
const certificateWarningPeriod = 14 * 24 * time.Hour

// Health is the state of an upstream according to the settings alone. It is the same on every node that has
// the same secrets.
type Health struct {
	// SecretError is set if the password or the client key cannot be decrypted.
	SecretError error
	// NeedsLogin is set if the access policy lets anonymous clients pull none of the images.
	NeedsLogin bool
	// IsLoginUnexpected is NeedsLogin, unless the operator has stated that clients log in, or the
	// repositories have become the mesh's own.
	IsLoginUnexpected bool
	// CertificateExpires is zero without a client certificate that is in use.
	CertificateExpires time.Time
}

// Health returns the health of an upstream. Credentials count only while it is online.
func (s *Store) Health(u *Upstream) (h Health) {
	if u.IsOnline() {
		h.SecretError, h.CertificateExpires = s.CheckSecrets(u), u.certificateExpiry()
	}
	h.NeedsLogin = s.needsLogin(u)
	h.IsLoginUnexpected = h.NeedsLogin && !u.ExpectLogin && !u.TakenOver
	return h
}

func (s *Store) needsLogin(u *Upstream) bool {
	return !u.Removed && s.cfg.AnonymousPatterns != nil && !slices.ContainsFunc(s.cfg.AnonymousPatterns(), u.overlaps)
}

// CheckSecrets returns the error of Password or ClientKey.
func (s *Store) CheckSecrets(u *Upstream) error {
	_, passwordErr := s.Password(u)
	_, keyErr := s.ClientKey(u)
	return cmp.Or(passwordErr, keyErr)
}

// overlaps reports whether a repository pattern can match a repository in the folder of u.
func (u *Upstream) overlaps(pattern string) bool {
	parts := strings.Split(pattern, "/")
	minParts := 2
	if u.Folder == dockerHub { // docker.io/* matches nothing, because alpine is library/alpine
		minParts = 3
	}
	if u.Folder == Wildcard || parts[0] == "**" {
		return true
	}
	return oci.MatchTag(parts[0], u.Folder) && (len(parts) >= minParts || slices.Contains(parts, "**"))
}

// Warnings returns a line for each problem in the Health of an upstream, and for each unfinished take-over.
func (s *Store) Warnings() (lines []string) {
	for _, u := range s.Current().byFolder {
		h := s.Health(u)
		if unreadable, ok := errors.AsType[*oci.Error](h.SecretError); ok {
			lines = append(lines, unreadable.Message)
		}
		if !u.Removed && !u.TakenOver {
			lines = append(lines, newFilterResolver(u.Folder).DescribeUnresolved(slices.Concat(u.Allow, u.Deny), "the upstream "+u.Host, "flotilla get")...)
		}
		if u.IsAdopting() {
			lines = append(lines, "the take-over of "+u.Host+" is not finished: some of its layers may have only one copy; start the members that are down")
		}
		if h.IsLoginUnexpected {
			lines = append(lines, u.describeUnexpectedLogin())
		}
		if left := time.Until(h.CertificateExpires); !h.CertificateExpires.IsZero() && left < certificateWarningPeriod {
			verb := "expires"
			if left < 0 {
				verb = "expired"
			}
			lines = append(lines, fmt.Sprintf("the client certificate for %s %s on %s: renew it with %s --client-cert FILE",
				u.Host, verb, h.CertificateExpires.UTC().Format(time.DateOnly), u.setCommand()))
		}
	}
	slices.Sort(lines)
	return lines
}

// describeUnexpectedLogin returns the warning for Health.IsLoginUnexpected. It never advises to publish private images.
func (u *Upstream) describeUnexpectedLogin() string {
	advice := fmt.Sprintf("add %q to anonymous.pull in the access policy, or run", u.LocalName("**"))
	if MirrorsAllPrivateImages(u.Spec()) {
		advice = "let them log in, and run"
	}
	return fmt.Sprintf("clients without a login cannot pull images of %s, and bypass the mesh or fail: %s %s --expect-login",
		u.Host, advice, u.setCommand())
}
