package auth

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

// These constants limit the section "trust".
const (
	maxTrustEntries    = 64
	maxRobotsPerEntry  = 256
	maxClaimsPerRobot  = 16
	maxTrustTextLength = 256       // bytes of an issuer, an audience, or a claim's name or value
	maxTrustEntrySize  = 128 << 10 // bytes of an entry's certificates, keys and description together
)

// universalClaims say nothing of who holds a token.
var universalClaims = []string{"iss", "aud", "exp", "nbf", "iat", "jti"}

const gitHubIssuer = "https://token.actions.githubusercontent.com"

// ownerClaims lists, for issuers that give a token with any audience to anybody, the claims that tie a
// token to its owner. A claim such as ref alone would let every customer of the service in.
var ownerClaims = map[string][]string{
	gitHubIssuer:         {"repository_id", "repository_owner_id", "enterprise_id", "repository", "repository_owner", "sub"},
	"https://gitlab.com": {"project_id", "namespace_id", "project_path", "namespace_path", "sub"},
}

// CheckTrustEntries returns the first mistake in the section "trust" that shows without a mesh.
func CheckTrustEntries(src *settings.Source, entries []admin.TrustEntry) error {
	if len(entries) > maxTrustEntries {
		return src.Reject(settings.Problem{Path: "trust", Text: fmt.Sprintf("%d entries, but at most %d are allowed", len(entries), maxTrustEntries)})
	}
	positions := map[string]int{}
	for i, e := range entries {
		path := fmt.Sprintf("trust[%d]", i)
		e, err := normalizeTrustEntry(e)
		if err != nil {
			return src.Locate(path, err)
		}
		for j, r := range e.Robots {
			if err := checkTrustedRobot(e.Issuer, r); err != nil {
				return src.Locate(fmt.Sprintf("%s.robots[%d]", path, j), err)
			}
		}
		if earlier, ok := positions[trustEntryID(e)]; ok {
			return src.Reject(settings.Problem{Path: path, Text: fmt.Sprintf("has the issuer, audience and keys of trust[%d]; list the robots in one entry, or give each cluster its own keys", earlier)})
		}
		positions[trustEntryID(e)] = i
	}
	return nil
}

// normalizeTrustEntry validates e and returns it in its stored form. It does not validate the individual
// items of e.Robots; checkTrustedRobot does that.
func normalizeTrustEntry(e admin.TrustEntry) (admin.TrustEntry, error) {
	switch {
	case !isValidTrustText(e.Issuer):
		return e, oci.ErrUnsupported.Because("issuer is required, with at most %d bytes: it is the claim iss of the tokens", maxTrustTextLength)
	case !isValidTrustText(e.Audience):
		return e, oci.ErrUnsupported.Because("audience is required, with at most %d bytes: choose a name for this registry, and request tokens for it", maxTrustTextLength)
	case len(e.Robots) == 0 || len(e.Robots) > maxRobotsPerEntry:
		return e, oci.ErrUnsupported.Because("robots must have 1 to %d items", maxRobotsPerEntry)
	case e.Keys != "" && e.CA != "":
		return e, oci.ErrUnsupported.Because("ca is for fetching keys, so it has no use in an entry with keys")
	case e.Keys != "":
		keys, err := idp.ParseKeys([]byte(e.Keys))
		if err != nil {
			return e, oci.ErrUnsupported.Because("keys %v", err)
		}
		e.Keys = keys.String()
	case isInClusterIssuer(e.Issuer):
		return e, oci.ErrUnsupported.Because("every Kubernetes cluster can have the issuer %s, so its keys are never fetched; give keysFrom with the output of kubectl get --raw /openid/v1/jwks", e.Issuer)
	default:
		if err := idp.CheckURL(e.Issuer); err != nil {
			return e, oci.ErrUnsupported.Because("the issuer's keys cannot be fetched: %v; or give keysFrom", err)
		}
	}
	if lifetime, err := parsePasswordLifetime(e.PasswordLifetime); err != nil {
		return e, err
	} else if lifetime > 0 {
		e.PasswordLifetime = settings.FormatDuration(lifetime)
	}
	if e.CA != "" {
		certificates, err := textfile.Certificates([]byte(e.CA))
		if err != nil {
			return e, oci.ErrUnsupported.Because("ca %v", err)
		}
		e.CA = strings.TrimSpace(string(certificates))
	}
	if len(e.CA)+len(e.Keys)+len(describeTrustEntry(e)) > maxTrustEntrySize {
		return e, oci.ErrUnsupported.Because("the entry is larger than %d KiB", maxTrustEntrySize>>10)
	}
	return e, nil
}

func isValidTrustText(text string) bool {
	return text != "" && len(text) <= maxTrustTextLength && !strings.ContainsFunc(text, unicode.IsControl)
}

// isInClusterIssuer reports whether issuer is a name under which every Kubernetes cluster finds its own
// API server. A node that fetched keys from it would trust the cluster in which it happens to run.
func isInClusterIssuer(issuer string) bool {
	u, err := url.Parse(issuer)
	if err != nil {
		return false
	}
	host := strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
	return host == "kubernetes" || host == "kubernetes.default" || strings.HasPrefix(host+".", "kubernetes.default.svc.")
}

// checkTrustedRobot returns ErrUnsupported unless the claims of r are valid, and specific enough that not
// every token of the issuer matches them.
func checkTrustedRobot(issuer string, r admin.TrustedRobot) error {
	if err := CheckRobotName(r.Robot); err != nil {
		return err
	}
	if len(r.Claims) > maxClaimsPerRobot {
		return oci.ErrUnsupported.Because("at most %d claims are allowed", maxClaimsPerRobot)
	}
	owners, isPublic := ownerClaims[issuer]
	isRestricted, namesOwner := false, false
	for _, name := range slices.Sorted(maps.Keys(r.Claims)) {
		prefix, isPrefix := strings.CutSuffix(r.Claims[name], "*")
		switch {
		case !isValidTrustText(name) || !isValidTrustText(r.Claims[name]):
			return oci.ErrUnsupported.Because("the claim %.80q needs a name and a value of 1 to %d bytes", name, maxTrustTextLength)
		case strings.Contains(prefix, "*"):
			return oci.ErrUnsupported.Because("the claim %.80q has a * that is not at the end of its value", name)
		}
		isRestricted = isRestricted || (prefix != "" && !slices.Contains(universalClaims, name))
		namesOwner = namesOwner || (slices.Contains(owners, name) && (!isPrefix || strings.Contains(prefix, "/"))) // acme* would match acme-evil
	}
	switch {
	case !isRestricted:
		return oci.ErrUnsupported.Because("claims must name a claim that identifies the workload, such as sub; otherwise every token of the issuer could log in")
	case isPublic && !namesOwner:
		return oci.ErrUnsupported.Because("anyone can get a token from %s, so the claims must name your organisation or project in full, in one of %s", issuer, strings.Join(owners, ", "))
	}
	return nil
}
