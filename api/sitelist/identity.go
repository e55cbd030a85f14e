package sitelist

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Limits of an Identity.
const (
	MaxNames = 32
	MaxKeys  = 32 // current ones, and retired ones

	maxURLLength = 255 // also of a name
	maxKeyLength = 4 << 10
	maxCABytes   = 32 << 10
)

var hostGrammar = regexp.MustCompile(`^[a-z0-9]+(?:(?:\.|-+)[a-z0-9]+)*(?::[0-9]{1,5})?$`)

// Identity tells sites how to name, reach and verify their centre.
type Identity struct {
	// Revision differs after each change by an administrator, so that an old report confirms no later Identity.
	Revision uint64 `json:"revision,omitempty"`
	// Names are the hosts by which image references name the centre, the usual one first.
	Names []string `json:"names,omitempty"`
	// URL and CA replace a site's --edge-of and --edge-ca, once the centre has answered with them. An empty one
	// leaves the site with what it uses.
	URL string `json:"url,omitempty"`
	CA  string `json:"ca,omitempty"` // PEM certificates
	// BundleKeys are the public keys that sign bundles. They replace those that the site had from its centre.
	BundleKeys []string `json:"bundleKeys,omitempty"`
	// RetiredKeys are the IDs of replaced keys, which a site may also have been given by hand.
	RetiredKeys []string `json:"retiredKeys,omitempty"`
}

// Hash returns what a site reports once it uses all of i. It covers the fields of this version.
func (i Identity) Hash() string {
	text, _ := json.Marshal(i) // cannot fail
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:hashBytes])
}

// Check validates the names, the URL and all sizes.
func (i Identity) Check() error {
	isTooLong := func(key string) bool { return len(key) > maxKeyLength }
	switch {
	case len(i.Names) > MaxNames:
		return fmt.Errorf("a centre has at most %d names", MaxNames)
	case len(i.CA) > maxCABytes:
		return fmt.Errorf("the CA certificates are larger than %d KiB: omit the public ones, which sites already trust", maxCABytes>>10)
	case len(i.BundleKeys) > MaxKeys, len(i.RetiredKeys) > MaxKeys, slices.ContainsFunc(slices.Concat(i.BundleKeys, i.RetiredKeys), isTooLong):
		return errors.New("the centre's keys are too many or too long")
	}
	for _, name := range i.Names {
		if !isHost(name) {
			return fmt.Errorf("the name %.80q is not a host in lower case with a dot or a port, such as registry.example", name)
		}
	}
	u, err := url.Parse(i.URL)
	if i.URL != "" && (err != nil || u.Hostname() == "" || (u.Scheme != "https" && u.Scheme != "http") || !strings.HasPrefix(i.URL, u.Scheme) ||
		u.User != nil || strings.ContainsAny(i.URL, "?#") || len(i.URL) > maxURLLength) {
		return errors.New("the centre's URL must be like https://registry.example, without a password or a query") // not quoted: it may hold one
	}
	return nil
}

func isHost(name string) bool {
	return len(name) <= maxURLLength && hostGrammar.MatchString(name) && strings.ContainsAny(name, ".:")
}

// NameOfURL returns the host of a URL as an entry of Identity.Names, or "" if it cannot be one.
func NameOfURL(rawURL string) string {
	u, err := url.Parse(strings.ToLower(rawURL))
	if err != nil || !isHost(u.Host) {
		return ""
	}
	return u.Host
}
