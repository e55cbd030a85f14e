package webhook

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// Limits on the fields of a webhook; sizes are in bytes.
const (
	maxURLSize    = 2048
	maxSecretSize = 4096
	maxCASize     = 64 << 10
	maxPatterns   = 64
	maxBatch      = pageSize // events; a batch ends with its page of the history
)

var (
	namePattern     = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`)
	headerPattern   = regexp.MustCompile(`^[A-Za-z][A-Za-z0-9-]{0,63}$`)
	registryPattern = regexp.MustCompile(`^([A-Za-z0-9][A-Za-z0-9.-]{0,252}|\[[0-9A-Fa-f:]{2,39}\])(:[0-9]{1,5})?$`)

	// reservedHeaders are set by the sender or by HTTP itself.
	reservedHeaders = []string{"connection", "content-length", "content-type", "host", "trailer", "transfer-encoding", "upgrade", "user-agent", "x-signature"}
)

// Check returns the mistakes in a webhook that show without a mesh.
func Check(w admin.Webhook, isValidZone func(string) bool) error {
	_, err := normalize(w, isValidZone)
	return err
}

// normalize validates w, sorts its lists and removes its default values. Its errors quote neither the
// URL nor the secret.
func normalize(w admin.Webhook, isValidZone func(string) bool) (admin.Webhook, error) {
	w.URL, w.CA = strings.TrimSpace(w.URL), strings.TrimSpace(w.CA)
	w.Repositories = slices.Clone(w.Repositories)
	for i, pattern := range w.Repositories {
		if host, rest, ok := strings.Cut(pattern, "/"); ok && strings.ContainsAny(host, ".:") { // an upstream's host may have a port
			w.Repositories[i] = upstreams.FolderOf(host) + "/" + rest
		}
	}
	w.Repositories, w.Tags, w.Events = normalizeList(w.Repositories, "**"), normalizeList(w.Tags, ""), normalizeList(w.Events, admin.EventTagged)
	if w.Format == admin.FormatCloudEvents {
		w.Format = ""
	}
	if w.Batch == 1 {
		w.Batch = 0
	}
	switch {
	case !namePattern.MatchString(w.Name):
		return w, oci.ErrUnsupported.Because("a webhook's name has 1 to 63 lower-case letters, digits, dots, underscores and hyphens, and begins with a letter or digit")
	case w.Format != "" && w.Format != admin.FormatDistribution:
		return w, oci.ErrUnsupported.Because("unknown format %.40q: use cloudevents or distribution", w.Format)
	case w.ContentType != "" && w.ContentType != admin.ContentTypeJSON:
		return w, oci.ErrUnsupported.Because("unknown content type %.40q: use application/json, or none for that of the format", w.ContentType)
	case w.Batch < 0 || w.Batch > maxBatch:
		return w, oci.ErrUnsupported.Because("a batch has 1 to %d events, not %d", maxBatch, w.Batch)
	case w.Zone != "" && !isValidZone(w.Zone):
		return w, oci.ErrUnsupported.Because("%.80q is not the name of a zone", w.Zone)
	case w.Registry != "" && !registryPattern.MatchString(w.Registry):
		return w, oci.ErrUnsupported.Because("the registry is a host with an optional port, such as registry.example:5000")
	}
	_, err := newFilter(w)
	return w, cmp.Or(err, checkURL(w.URL), checkSecret(w), checkCA(w.CA))
}

// normalizeList returns texts as a sorted set, or nil if that has only the default value.
func normalizeList(texts []string, defaultValue string) []string {
	texts = slices.Compact(slices.Sorted(slices.Values(texts)))
	if defaultValue != "" && slices.Equal(texts, []string{defaultValue}) {
		return nil
	}
	return texts
}

func checkURL(text string) error {
	if text == "" {
		return nil
	}
	u, err := url.Parse(text)
	switch {
	case len(text) > maxURLSize:
		return oci.ErrUnsupported.Because("the URL has more than %d bytes", maxURLSize)
	case err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || strings.ContainsFunc(text, unicode.IsSpace):
		return oci.ErrUnsupported.Because("the URL must have the form https://HOST/PATH or http://HOST/PATH, with spaces and special characters percent-encoded")
	case u.Fragment != "":
		return oci.ErrUnsupported.Because("the part of a URL after # is never sent: write %%23 for that character")
	}
	if port, err := strconv.ParseUint(cmp.Or(u.Port(), "80"), 10, 16); err != nil || port == 0 {
		return oci.ErrUnsupported.Because("the URL's port must be from 1 to 65535")
	}
	if err := upstream.CheckHost(u.Hostname()); err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}
	return nil
}

func checkSecret(w admin.Webhook) error {
	switch {
	case len(w.Secret) > maxSecretSize || strings.ContainsFunc(w.Secret, unicode.IsControl):
		return oci.ErrUnsupported.Because("a webhook's secret is one line of at most %d bytes", maxSecretSize)
	case w.SecretHeader != "" && (!headerPattern.MatchString(w.SecretHeader) || slices.Contains(reservedHeaders, strings.ToLower(w.SecretHeader))):
		return oci.ErrUnsupported.Because("the secret's header must be a name such as X-Webhook-Secret or Authorization, without a value")
	}
	return nil
}

func checkCA(pem string) error {
	if len(pem) > maxCASize || strings.Contains(pem, "PRIVATE KEY") {
		return oci.ErrUnsupported.Because("the CA must have only certificates, and at most %d KiB", maxCASize>>10)
	}
	if _, err := upstream.NewTLSConfig([]byte(pem)); err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}
	return nil
}
