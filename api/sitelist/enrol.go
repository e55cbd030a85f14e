package sitelist

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// MaxEnrolBytes limits the body of an EnrolRequest.
const MaxEnrolBytes = 4 << 10

const (
	// siteUsername is the user name of every site, whose password is NAME:SECRET. A mirror recognises its
	// centre by this name, so no account may have it: an account's name does not begin with _.
	siteUsername = "_site"
	// secretPrefix makes a leaked secret easy to recognise.
	secretPrefix = "fls_"
	secretBytes  = 32
)

var nameGrammar = regexp.MustCompile(`^[a-z0-9](?:[a-z0-9._-]{0,61}[a-z0-9])?$`)

// CheckName validates the name of a site.
func CheckName(name string) error {
	if !nameGrammar.MatchString(name) {
		return fmt.Errorf("invalid site name %.80q: use up to 63 lower-case letters, digits, . _ and -, with a letter or digit at both ends", name)
	}
	return nil
}

// NewToken returns a random enrolment token.
func NewToken() string { return "fle_" + strings.ToLower(rand.Text()) }

var tokenGrammar = regexp.MustCompile(`\bfle_[a-z0-9]+`)

// FindToken returns the enrolment token in the text of a file, or "" if that is blank. The token may be
// quoted, or stand among comments and the other output of the command that printed it.
func FindToken(text string) (string, error) {
	switch tokens := slices.Compact(tokenGrammar.FindAllString(text, -1)); {
	case len(tokens) > 1:
		return "", errors.New("the file holds several tokens: keep only the newest")
	case len(tokens) == 1:
		return tokens[0], nil
	case strings.TrimSpace(text) != "":
		return "", errors.New("the file holds no token: save the line that begins with fle_, which flotilla edge add prints at the centre")
	}
	return "", nil
}

// EnrolRequest registers a site's secret. The site stores the secret before it sends the request. The
// same request succeeds again, so a lost answer does no harm.
type EnrolRequest struct {
	Token string `json:"token"`
	// Name is the name that the site asks for. A token for one site ignores it.
	Name       string `json:"name,omitempty"`
	MeshID     string `json:"meshID"`     // of the site
	SecretHash string `json:"secretHash"` // from HashSecret
}

// Check validates all fields but Name, which only a reusable token needs.
func (r EnrolRequest) Check() error {
	switch {
	case r.Token == "":
		return errors.New("the enrolment has no token")
	case r.MeshID == "" || !isID(r.MeshID):
		return errors.New("the enrolment has no valid mesh ID")
	case !isHex(r.SecretHash, sha256.Size):
		return errors.New("the hash of the site's secret is not a SHA-256 in hexadecimal")
	}
	return nil
}

// EnrolResponse confirms an enrolment.
type EnrolResponse struct {
	Name   string   `json:"name"`            // the site's name, which it must use from now on
	Centre string   `json:"centre"`          // as in List
	Allow  []string `json:"allow,omitempty"` // patterns of the repositories that the site may pull
	// SigningKeys are the public keys with which the centre signs bundles.
	SigningKeys []string `json:"signingKeys,omitempty"`
}

// NewSecret returns a random secret for a site. Its 256 bits make a slow password hash unnecessary.
func NewSecret() string {
	var b [secretBytes]byte
	rand.Read(b[:]) // never fails
	return secretPrefix + hex.EncodeToString(b[:])
}

// HashSecret returns what the centre stores of a secret.
func HashSecret(secret string) string {
	sum := sha256.Sum256([]byte(secret))
	return hex.EncodeToString(sum[:])
}

// Credentials returns the user name and password with which a site calls its centre.
func Credentials(name, secret string) (username, password string) {
	return siteUsername, name + ":" + secret
}

// ParseCredentials reverses Credentials. ok is false for the credentials of an account.
func ParseCredentials(username, password string) (name, secret string, ok bool) {
	name, secret, _ = strings.Cut(password, ":")
	random, hasPrefix := strings.CutPrefix(secret, secretPrefix)
	if username != siteUsername || !hasPrefix || !isHex(random, secretBytes) {
		return "", "", false
	}
	return name, secret, true
}
