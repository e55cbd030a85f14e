package audit

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// Hidden stands for a value that is or may be a secret.
const Hidden = "(hidden)"

// treatment says how much of a field's value is shown. Numbers, booleans and times are shown in every field.
type treatment int

const (
	hideValue       treatment = iota // the default: texts, lists and objects are hidden
	showText                         // texts, and lists of texts
	showOrigin                       // the scheme and host of a URL, whose path may be a token
	showFingerprint                  // a hash of public keys or certificates, which are too long to read
	showDuration                     // nanoseconds as text
	showFields                       // objects, and lists of them; each field has its own treatment
	showEntries                      // a map of texts, none of which is a secret
)

// treatmentOf is the list of the fields that hold no secret, by their JSON names in stored settings.
func treatmentOf(field string) treatment {
	switch field {
	case "who", "repositories", "allow", "pull", "tags", "except", // the access policy
		"kind", "groups", "subject", "label", "folder", "admins", // accounts and teams
		"issuer", "audience", "robot", "client", "scopes", "realm", "service", "signingAlgorithms", "autoRedirectPath", "repositoryPrefix", // logins
		"host", "prefix", "username", "helper", "deny", "zones", "platforms", "excludeTags", "semver", "hours", // upstreams and syncs
		"name", "names", "zone", "repo", "tag", "platform", "list", // pins
		"events", "format", "registry", "contentType", "urlBy", // webhooks
		"for", "untagged", "ignore", "signedBy", "by", "type", "within", "source", "actualSource", "sourceRef", // retention and signatures
		"repository", "digest", "parts", "reason", "from", "onlyIn", // blocks
		"site", "labels", "attachments", "window", "timeZone", "tokenName", "meshID", "namedAt", "public", "bundleKeys", "retiredKeys", // sites and bundles
		"accepted",           // the names of stolen secrets that stay in use
		"region", "urlStyle", // the bucket
		"survive", "mainZone", "keepUntagged", "ignorePullsBy", "machineAccounts", "passwordLifetime":
		return showText
	case "url", "endpoint":
		return showOrigin
	case "ca", "keys", "clientCert", "rootCertBundle", "jwks", "trustedRoot":
		return showFingerprint
	case "every", "checkAfter", "minAge", "grace", "keepDeleted", "lifetime", "warnAfter", "waitForUnmetered":
		return showDuration
	case "rules", "anonymous", "immutable", "limits", "secrets", "sso", "owner", "robots", "attested", "settings":
		return showFields
	case "claims", "resume": // the hash in resume is "paused", or names a list
		return showEntries
	}
	return hideValue
}

var fieldNameGrammar = regexp.MustCompile(`^[A-Za-z]{1,32}$`)

// describeField returns the name to show for a field of an object that has the treatment t, and the field's own treatment.
// Some settings are maps, whose keys may be hashes.
func (t treatment) describeField(name string) (shown string, own treatment) {
	switch {
	case t == showEntries:
		return name, showText
	case fieldNameGrammar.MatchString(name):
		return name, treatmentOf(name)
	}
	return Hidden, hideValue
}

func (t treatment) showsObjects() bool { return t == showFields || t == showEntries }

// formatValue returns value without its secrets: a text as it is, and anything else as JSON. It is "" only for a missing value.
func formatValue(value json.RawMessage, t treatment) string {
	if value == nil {
		return ""
	}
	redacted := redact(value, t)
	var text string
	if json.Unmarshal(redacted, &text) == nil && text != "" {
		return text
	}
	return string(redacted)
}

// redact returns the JSON of value with Hidden in place of everything that t does not show.
func redact(value json.RawMessage, t treatment) json.RawMessage {
	if fields, ok := decodeObject(value); ok && t.showsObjects() {
		shown := map[string]json.RawMessage{}
		for name, field := range fields {
			name, own := t.describeField(name)
			shown[name] = redact(field, own)
		}
		return encode(shown)
	}
	if items, ok := decodeList(value); ok && t != hideValue {
		for i, item := range items {
			items[i] = redact(item, t)
		}
		return encode(items)
	}
	var text string
	var duration time.Duration
	switch {
	case !json.Valid(value) || value[0] == '{' || value[0] == '[' || value[0] <= ' ':
		return encode(Hidden)
	case value[0] == '"' && json.Unmarshal(value, &text) == nil:
		return encode(redactText(text, t))
	case t == showDuration && json.Unmarshal(value, &duration) == nil:
		return encode(duration.String())
	}
	return value // a number, a boolean or null
}

var urlOrigin = regexp.MustCompile(`^[a-z]+://[^/?#]*/?`)

func redactText(text string, t treatment) string {
	if _, err := time.Parse(time.RFC3339, text); err == nil || text == "" {
		return text
	}
	isPublicKey := (strings.Contains(text, "-----BEGIN") || strings.Contains(text, `"kty"`)) && !strings.Contains(text, "PRIVATE")
	isTrustedRoot := strings.Contains(text, "vnd.dev.sigstore.trustedroot")
	switch {
	case t == showText, t == showOrigin && strings.HasPrefix(text, "s3://"): // a folder is no secret, unlike the path of a webhook
		return RedactURLs(text)
	case t == showOrigin && urlOrigin.MatchString(text):
		origin := urlOrigin.FindString(RedactURLs(text))
		if origin != RedactURLs(text) {
			origin += Hidden
		}
		return origin
	case t == showFingerprint && (isPublicKey || isTrustedRoot):
		return admin.ShortDigest(digest.FromString(text))
	}
	return Hidden
}

var (
	urlCredentials = regexp.MustCompile(`://([^\s/]*|[^\s/:]*:\d*[^\s\d/]\S*)@`) // the second form is a password with a slash
	urlQuery       = regexp.MustCompile(`(://[^\s?#]*[?#])\S+`)
)

// RedactURLs hides the credentials, the query and the fragment of each URL in text.
func RedactURLs(text string) string {
	return urlQuery.ReplaceAllString(urlCredentials.ReplaceAllString(text, "://"+Hidden+"@"), "${1}"+Hidden)
}

func decodeObject(value json.RawMessage) (fields map[string]json.RawMessage, ok bool) {
	ok = bytes.HasPrefix(value, []byte("{")) && json.Unmarshal(value, &fields) == nil
	return fields, ok
}

func decodeList(value json.RawMessage) (items []json.RawMessage, ok bool) {
	ok = bytes.HasPrefix(value, []byte("[")) && json.Unmarshal(value, &items) == nil
	return items, ok
}

// encode returns JSON for people, in which "<" and "&" stay as they are.
func encode[T string | []json.RawMessage | map[string]json.RawMessage](value T) json.RawMessage {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(value) // texts and valid JSON always encode
	return bytes.TrimSpace(b.Bytes())
}
