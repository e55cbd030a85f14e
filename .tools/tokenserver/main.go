// Tokenserver issues registry tokens for deploy/test/clients/token-server.sh. It builds them with the libraries
// that docker_auth uses: the claims of CNCF distribution, and the signatures and key IDs of libtrust.
//
//	tokenserver [FLAGS] -listen ADDRESS -rules FILE    serves /auth
//	tokenserver [FLAGS] SCOPE...                       prints one token
//
// The rules are JSON of the form {"USER:PASSWORD": {"REPOSITORY": ["ACTION"]}}. The key "" is for
// anonymous clients.
package main

import (
	"bytes"
	"crypto"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/distribution/distribution/v3/registry/auth/token"
	"github.com/docker/libtrust"
)

// issuer holds everything of a token but its subject and access.
type issuer struct {
	name, audience string
	form           string // how the header names the key; see buildHeader
	ttl, delay     time.Duration
	key            libtrust.PrivateKey
	certPEM        []byte
	chain          [][]byte
}

func main() {
	var i issuer
	flag.StringVar(&i.name, "issuer", "Acme auth server", "the claim iss")
	flag.StringVar(&i.audience, "audience", "Docker registry", "the claim aud; with commas, a list")
	flag.StringVar(&i.form, "form", "libtrust", "how the header names the key: libtrust, thumbprint, jwk or x5c; or none or hmac for a forgery")
	flag.DurationVar(&i.ttl, "ttl", 15*time.Minute, "the time until exp")
	flag.DurationVar(&i.delay, "delay", -10*time.Second, "the time until nbf")
	pair := flag.String("key", "", "the key and its certificate, without .key and .crt")
	subject := flag.String("subject", "eve", "the claim sub of a printed token")
	listen := flag.String("listen", "", "the address to serve at")
	rules := flag.String("rules", "", "the file with users and their rights")
	flag.Parse()
	err := i.loadKey(*pair)
	if err == nil && *listen != "" {
		err = i.serve(*listen, *rules)
	}
	if err != nil {
		log.Fatal(err)
	}
	text, err := i.sign(*subject, parseScopes(flag.Args()))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(text)
}

func (i *issuer) loadKey(pair string) (err error) {
	if i.key, err = libtrust.LoadKeyFile(pair + ".key"); err != nil {
		return err
	}
	certs, err := libtrust.LoadCertificateBundle(pair + ".crt")
	if err != nil {
		return err
	}
	for _, cert := range certs {
		i.chain = append(i.chain, cert.Raw)
	}
	i.certPEM, err = os.ReadFile(pair + ".crt")
	return err
}

// parseScopes reads scopes such as repository(plugin):team/app:pull,push. A text may hold several.
func parseScopes(texts []string) []*token.ResourceActions {
	access := []*token.ResourceActions{}
	for _, scope := range strings.Fields(strings.Join(texts, " ")) {
		if parts := strings.Split(scope, ":"); len(parts) == 3 {
			kind, class, _ := strings.Cut(strings.TrimSuffix(parts[0], ")"), "(")
			access = append(access, &token.ResourceActions{Type: kind, Class: class, Name: parts[1], Actions: strings.Split(parts[2], ",")})
		}
	}
	return access
}

// buildHeader returns the header of a token for an RSA or P-256 key.
func (i *issuer) buildHeader() (map[string]any, error) {
	header := map[string]any{"typ": "JWT", "alg": map[string]string{"RSA": "RS256", "EC": "ES256"}[i.key.KeyType()]}
	switch i.form {
	case "libtrust":
		header["kid"] = i.key.KeyID()
	case "thumbprint":
		header["kid"] = token.GetJWKThumbprint(i.key.CryptoPublicKey())
	case "jwk":
		header["jwk"] = i.key.PublicKey()
	case "x5c":
		header["x5c"] = i.chain
	case "none":
		header["alg"], header["x5c"] = "none", i.chain
	case "hmac":
		header["alg"], header["x5c"] = "HS256", i.chain
	default:
		return nil, fmt.Errorf("unknown form %q", i.form)
	}
	return header, nil
}

func (i *issuer) sign(subject string, access []*token.ResourceActions) (string, error) {
	header, err := i.buildHeader()
	if err != nil {
		return "", err
	}
	now := time.Now()
	claims := struct {
		token.ClaimSet
		Audience any `json:"aud"` // ClaimSet always writes a list, which distribution 2 cannot read
	}{token.ClaimSet{
		Issuer: i.name, Subject: subject, JWTID: rand.Text(), Access: access,
		IssuedAt: now.Unix(), NotBefore: now.Add(i.delay).Unix(), Expiration: now.Add(i.ttl).Unix(),
	}, i.audience}
	if strings.Contains(i.audience, ",") {
		claims.Audience = token.AudienceList(strings.Split(i.audience, ","))
	}
	var parts []string
	for _, part := range []any{header, claims} {
		encoded, err := json.Marshal(part)
		if err != nil {
			return "", err
		}
		parts = append(parts, base64.RawURLEncoding.EncodeToString(encoded))
	}
	signature, err := i.computeSignature([]byte(strings.Join(parts, token.TokenSeparator)))
	return strings.Join(append(parts, base64.RawURLEncoding.EncodeToString(signature)), token.TokenSeparator), err
}

func (i *issuer) computeSignature(content []byte) (signature []byte, err error) {
	switch i.form {
	case "none":
		return nil, nil
	case "hmac":
		mac := hmac.New(sha256.New, i.certPEM)
		mac.Write(content)
		return mac.Sum(nil), nil
	}
	signature, _, err = i.key.Sign(bytes.NewReader(content), crypto.SHA256)
	return signature, err
}

// serve answers token requests until it fails. It logs the user of each.
func (i *issuer) serve(address, rulesFile string) error {
	var rules map[string]map[string][]string
	text, err := os.ReadFile(rulesFile)
	if err == nil {
		err = json.Unmarshal(text, &rules)
	}
	if err != nil {
		return err
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/auth", func(w http.ResponseWriter, r *http.Request) {
		user, password, ok := r.BasicAuth()
		if inForm := r.FormValue("username"); !ok {
			user, password = inForm, r.FormValue("password")
		}
		log.Printf("user %q asks for %q", user, r.Form["scope"])
		rights, isKnown := rules[strings.TrimSuffix(user+":"+password, ":")]
		if !isKnown || r.FormValue("service") != i.audience {
			http.Error(w, "wrong user, password or service", http.StatusUnauthorized)
			return
		}
		access := parseScopes(r.Form["scope"])
		for _, scope := range access { // a denied scope stays in the token, without actions
			allowed := rights[scope.Name]
			scope.Actions = slices.DeleteFunc(scope.Actions, func(action string) bool { return !slices.Contains(allowed, action) && !slices.Contains(allowed, "*") })
		}
		signed, err := i.sign(user, access)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"token": %q, "access_token": %[1]q}`, signed)
	})
	return http.ListenAndServe(address, mux)
}
