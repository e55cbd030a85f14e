package auth

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const (
	tokenServerKey   = settingsPrefix + "token-server" // holds an admin.TokenServer
	tokenServerField = "tokenServer"

	defaultAutoRedirectPath = "/auth/token" // that of distribution
	maxTokenServerText      = 512           // bytes of each field but the keys
	maxRootCertBundleSize   = 64 << 10
)

// hmacAlgorithms are in the example of distribution's manual, so the section tolerates them. No token
// with one is accepted, because anyone could make it from a public key.
var hmacAlgorithms = []string{"HS256", "HS384", "HS512"}

// parseTokenServer parses the stored section. On error it still returns a token server, which accepts no
// token, so that the mesh does not become open to everyone.
func parseTokenServer(value []byte) (*tokenServer, error) {
	var config admin.TokenServer
	if err := decodeStrictJSON(value, &config); err != nil {
		return &tokenServer{}, err
	}
	ts, problems := compileTokenServer(config)
	if len(problems) > 0 {
		return &tokenServer{}, errors.New(new(settings.Source).Format(problems))
	}
	ts.sum = sha256.Sum256(value)
	return ts, nil
}

// CheckTokenServer returns the mistakes for which every mesh would refuse the section "tokenServer".
func CheckTokenServer(src *settings.Source, config admin.TokenServer) error {
	if isEmptyTokenServer(config) {
		return nil
	}
	_, problems := compileTokenServer(config)
	return src.Reject(problems...)
}

func isEmptyTokenServer(config admin.TokenServer) bool { return reflect.ValueOf(config).IsZero() }

// compileTokenServer validates config and builds the token server with its verifier. ts.config holds the
// normalized form that is stored and exported.
func compileTokenServer(config admin.TokenServer) (ts *tokenServer, problems []settings.Problem) {
	check := func(field string, err error) {
		if err != nil {
			problems = append(problems, settings.Problem{Path: tokenServerField + "." + field, Text: err.Error()})
		}
	}
	ts = &tokenServer{config: config}
	if config.Realm != "" || !config.AutoRedirect {
		check("realm", checkRealm(config.Realm))
	}
	check("service", checkChallengeParam(config.Service))
	if config.Issuer == "" || len(config.Issuer) > maxTokenServerText {
		check("issuer", fmt.Errorf("is required, and may have at most %d bytes", maxTokenServerText))
	}
	check("rootCertBundle", ts.setRootCerts(config.RootCertBundle))
	check("jwks", ts.setJWKS(config.JWKS))
	if config.RootCertBundle == "" && config.JWKS == "" {
		check("rootCertBundle", errors.New("is required unless jwks is given"))
	}
	check("signingAlgorithms", ts.setAlgorithms(config.SigningAlgorithms))
	check("autoRedirectPath", ts.setAutoRedirectPath(config.AutoRedirectPath))
	if folder := strings.TrimSuffix(config.RepositoryPrefix, "/"); config.RepositoryPrefix != "" {
		if oci.CheckName(folder) != nil {
			check("repositoryPrefix", errors.New("must be the beginning of repository names, such as old.example or old.example_5000"))
		}
		ts.config.RepositoryPrefix = folder
		ts.prefix = folder + "/"
	}
	ts.verifier = idp.NewRegistryVerifier(config.Issuer, config.Service, ts.roots, ts.jwks, ts.config.SigningAlgorithms)
	return ts, problems
}

// checkChallengeParam accepts text that can stand between the quotes of a header without escapes.
func checkChallengeParam(text string) error {
	switch {
	case text == "":
		return errors.New("is required")
	case len(text) > maxTokenServerText || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' || r == '"' || r == '\\' }):
		return fmt.Errorf("must be at most %d printable ASCII characters, without quotes or backslashes", maxTokenServerText)
	}
	return nil
}

func checkRealm(text string) error {
	if err := checkChallengeParam(text); err != nil {
		return err
	}
	u, err := url.Parse(text)
	if err != nil || (u.Scheme != "https" && u.Scheme != "http") || !isValidHost(u.Host) || u.User != nil || strings.ContainsAny(text, "# ") {
		return errors.New("must be an http:// or https:// URL without a user, such as https://gitlab.example/jwt/auth")
	}
	return nil
}

// checkIsNotPath returns an error if text looks like a file path rather than a file's content. That happens
// when the line was copied from distribution's configuration.
func checkIsNotPath(field, text string) error {
	if !strings.ContainsAny(text, "\n{ ") {
		return fmt.Errorf("takes the content of a file; to name a file, write %sFrom: {file: PATH}", field)
	}
	return nil
}

// setRootCerts keeps only the certificates of text, so that a private key beside them is never stored.
func (ts *tokenServer) setRootCerts(text string) error {
	if text == "" {
		return nil
	}
	certs, err := textfile.Certificates([]byte(text))
	if err != nil {
		return cmp.Or(checkIsNotPath("rootCertBundle", text), err)
	}
	if len(certs) > maxRootCertBundleSize {
		return fmt.Errorf("is larger than %d KiB; give only the certificates of the token server", maxRootCertBundleSize>>10)
	}
	ts.config.RootCertBundle = string(certs)
	ts.roots, err = idp.ParseRootCerts(certs)
	return err
}

func (ts *tokenServer) setJWKS(text string) (err error) {
	if text == "" {
		return nil
	}
	if ts.jwks, err = idp.ParseKeys([]byte(text)); err != nil {
		return cmp.Or(checkIsNotPath("jwks", text), err)
	}
	ts.config.JWKS = ts.jwks.String()
	return nil
}

func (ts *tokenServer) setAlgorithms(names []string) error {
	var usable []string
	for _, name := range names {
		if idp.IsSignatureAlgorithm(name) {
			usable = append(usable, name)
		} else if !slices.Contains(hmacAlgorithms, name) {
			return fmt.Errorf("%.20q must be RS, PS or ES followed by 256, 384 or 512, or EdDSA", name)
		}
	}
	if len(names) > 0 && len(usable) == 0 {
		return errors.New("has only HMACs, which cannot be verified with a public key")
	}
	slices.Sort(usable)
	ts.config.SigningAlgorithms = slices.Compact(usable)
	return nil
}

func (ts *tokenServer) setAutoRedirectPath(path string) error {
	if !ts.config.AutoRedirect { // distribution ignores the path too
		ts.config.AutoRedirectPath = ""
		return nil
	}
	ts.config.AutoRedirectPath = cmp.Or(path, defaultAutoRedirectPath)
	if path != "" && (path[0] != '/' || checkRealm("https://host"+path) != nil) {
		return errors.New("must be the path of a URL, such as " + defaultAutoRedirectPath)
	}
	return nil
}

// diffLines formats the settings for a diff, with one line for each field, certificate and key. ts may be
// nil.
func (ts *tokenServer) diffLines() (lines []string) {
	if ts == nil {
		return nil
	}
	if ts.verifier == nil {
		return []string{"token server: settings that this version cannot read"}
	}
	for _, field := range [][2]string{
		{"realm", ts.config.Realm}, {"service", ts.config.Service}, {"issuer", ts.config.Issuer},
		{"signingAlgorithms", strings.Join(ts.config.SigningAlgorithms, ", ")},
		{"autoRedirectPath", ts.config.AutoRedirectPath}, {"repositoryPrefix", ts.config.RepositoryPrefix},
	} {
		if field[1] != "" {
			lines = append(lines, fmt.Sprintf("token server: %s %q", field[0], field[1]))
		}
	}
	for _, cert := range ts.roots.Certificates() {
		lines = append(lines, fmt.Sprintf("token server: certificate %.80q, valid until %s, SHA-256 %x",
			cert.Subject.String(), cert.NotAfter.UTC().Format(time.DateOnly), sha256.Sum256(cert.Raw)))
	}
	for _, k := range ts.jwks.Keys() {
		lines = append(lines, fmt.Sprintf("token server: key %q, thumbprint %s", k.ID, k.Thumbprint))
	}
	return lines
}

// TokenServerSection returns the section "tokenServer" of the configuration document.
func (a *Authority) TokenServerSection() settings.Section { return tokenServerSection{a} }

type tokenServerSection struct{ authority *Authority }

// loadTokenServer returns the section and its revision from a plan, or nil and 0.
func loadTokenServer(p *settings.Plan) (ts *tokenServer, revision uint64, err error) {
	records, err := p.List(tokenServerKey)
	if err != nil || len(records) == 0 || records[0].Key != tokenServerKey {
		return nil, 0, err
	}
	ts, _ = parseTokenServer(records[0].Value) // a document may replace a record that cannot be read
	return ts, records[0].Revision, nil
}

// Export implements settings.Section.
func (tokenServerSection) Export(p *settings.Plan) (settings.Content, error) {
	ts, _, err := loadTokenServer(p)
	if ts == nil {
		return settings.Content{}, err
	}
	lines := ts.diffLines()
	content := settings.Content{Lines: lines, Revision: settings.RevisionOf(lines)}
	if ts.verifier != nil { // an empty section in the export would remove the unreadable one when it is applied
		content.Value = map[string]admin.TokenServer{tokenServerField: ts.config}
	}
	return content, nil
}

// NewDraft implements settings.Section. An empty mapping removes the token server.
func (s tokenServerSection) NewDraft() settings.Draft {
	var config admin.TokenServer
	return settings.Draft{
		Fields: map[string]any{tokenServerField: &config},
		Stage: func(_ context.Context, p *settings.Plan, src *settings.Source) ([]string, error) {
			var wanted *tokenServer
			if !isEmptyTokenServer(config) {
				var problems []settings.Problem
				wanted, problems = compileTokenServer(config)
				if len(problems) > 0 {
					return nil, src.Reject(problems...)
				}
			}
			return wanted.diffLines(), src.Locate(tokenServerField, s.stageTokenServer(p, wanted))
		},
		Verify: func(p *settings.Plan, src *settings.Source) error { return src.Locate(tokenServerField, s.verify(p)) },
	}
}

// stageTokenServer replaces the stored section with wanted, or removes it if that is nil.
func (s tokenServerSection) stageTokenServer(p *settings.Plan, wanted *tokenServer) error {
	stored, revision, err := loadTokenServer(p)
	if err != nil || slices.Equal(stored.diffLines(), wanted.diffLines()) {
		return err
	}
	change := settings.Change{Key: tokenServerKey, If: &revision}
	if wanted != nil {
		if change.Value, err = json.Marshal(wanted.config); err != nil {
			return fmt.Errorf("encode token server: %w", err)
		}
	}
	p.Stage(change)
	return nil
}

// verify refuses a plan that would open the mesh or let strangers sign tokens, and warns of settings that are likely mistakes.
func (s tokenServerSection) verify(p *settings.Plan) error {
	a := s.authority
	before, after, err := a.snapshotsBeforeAndAfter(p)
	switch {
	case err != nil:
		return err
	case before.tokenServer != nil && a.hasNoAccounts(after):
		return oci.ErrConflict.Because("the token server is the last way to log in: %s; add an account first", withoutAccounts)
	case after.tokenServer == nil:
		return nil
	}
	ts := after.tokenServer
	if err := refuseNewPublicCA(before.tokenServer, ts, a.now()); err != nil {
		return err
	}

	if !a.hasAdministrator(after) {
		p.Warnf(noAdministratorWarning)
	}
	if before.tokenServer == nil && len(after.accounts) > 0 {
		p.Warnf("docker and other clients of the registry API now log in at the token server, where the mesh's accounts are unknown")
	}
	if patterns := after.document.Anonymous.Pull; len(patterns) > 0 {
		p.Warnf("anyone may still pull %.200s, whatever the token server grants", strings.Join(patterns, ", "))
	}
	if strings.HasPrefix(ts.config.Realm, "http://") && !ts.config.AutoRedirect {
		p.Warnf("tokenServer.realm has no TLS, so passwords cross the network in plain text")
	}
	if warning := ts.certExpiryWarning(a.now()); warning != "" {
		p.Warnf("%s", warning)
	}
	return nil
}

// refuseNewPublicCA returns an error if next has a public CA that stored lacks. stored may be nil. A stored CA keeps its
// meaning, so that an unchanged document stays valid.
func refuseNewPublicCA(stored, next *tokenServer, now time.Time) error {
	for _, ca := range next.findPublicCAs(now) {
		if stored == nil || !slices.ContainsFunc(stored.roots.Certificates(), ca.Equal) {
			return oci.ErrUnsupported.Because("%s", describePublicCA(ca))
		}
	}
	return nil
}

// findPublicCAs returns the CAs of rootCertBundle that this node also trusts for TLS. It has such ones if it was given
// the full chain of a TLS certificate.
func (ts *tokenServer) findPublicCAs(now time.Time) []*x509.Certificate {
	if !slices.ContainsFunc(ts.roots.Certificates(), func(c *x509.Certificate) bool { return c.IsCA }) {
		return nil
	}
	system, err := x509.SystemCertPool()
	if err != nil {
		return nil
	}
	return ts.roots.FindAuthoritiesUnder(system, now)
}

func describePublicCA(ca *x509.Certificate) string {
	return fmt.Sprintf("tokenServer.rootCertBundle has the CA %.80q, which this node also trusts for TLS, "+
		"so anyone with a certificate from it can grant themselves everything; "+
		"give only the certificate that signs the tokens, or its key as jwks", ca.Subject.String())
}
