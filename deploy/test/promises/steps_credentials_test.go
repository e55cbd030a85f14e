//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/crypto/bcrypt"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// credential is a way into the centre.
type credential struct {
	label string
	use   func(context.Context, *machine) error
}

// grant is some credentials, and the request that must end them all.
type grant struct {
	credentials []credential
	withdraw    func() error
}

// withdrawals are the variants of the action "withdraw" that random scripts use.
var withdrawals = []string{
	"remove", "recreate", "rotate", "end-old", "block", "demote", "revoke-all", "user-remove", "user-rotate", "user-document",
	"site-remove", "site-replace", "site-token",
}

// newLogin returns the credential with which the client reads path.
func newLogin(label, path string, as registryClient) credential {
	return credential{label, func(ctx context.Context, m *machine) error {
		return errorOf(as.at(m).send(ctx, http.MethodGet, path, blob{}))
	}}
}

// at returns a client for the node with the same credentials, which it always sends.
func (c registryClient) at(m *machine) registryClient {
	c.http = m.registry.http
	c.url = m.registry.url
	c.logsInToPull = true
	return c
}

// listLogins returns a password, and a bearer token that it has obtained.
func (w *world) listLogins(ctx context.Context, label string, as registryClient) ([]credential, error) {
	var answer struct{ Token string }
	body, err := as.at(w.nodeAt("centre")).send(ctx, http.MethodGet, "/token?scope=repository:pos/till:pull", blob{})
	if err := cmp.Or(err, json.Unmarshal(body, &answer)); err != nil {
		return nil, err
	}
	return []credential{
		newLogin("the password of "+label, "/v2/", as),
		newLogin("the token of "+label, "/v2/", registryClient{token: answer.Token}),
	}, nil
}

func (w *world) grantAccount(ctx context.Context, name, how string) (g grant, _ error) {
	operator := w.operator()
	account := admin.NewAccount{Name: name, Kind: admin.RobotAccount, Admin: how == "demote"}
	var next admin.NewSecret
	if strings.HasPrefix(how, "user-") {
		account.Kind = admin.UserAccount
		account.Password = "the first password"
		next.Password = "the second password"
	}
	made, err := operator.AddAccount(ctx, account)
	if err != nil {
		return g, err
	}
	login := registryClient{account: name, password: cmp.Or(account.Password, made.Secret)}
	g.credentials, err = w.listLogins(ctx, name, login)
	if err != nil {
		return g, err
	}
	remove := func() error { return errorOf(operator.RemoveAccount(ctx, name, false)) }
	switch strings.TrimPrefix(how, "user-") {
	case "remove":
		g.withdraw = remove
	case "recreate":
		g.withdraw = func() error { return cmp.Or(remove(), errorOf(operator.AddAccount(ctx, account))) }
	case "rotate":
		g.withdraw = func() error { return errorOf(operator.RotateSecret(ctx, name, next)) }
	case "end-old":
		_, err = operator.RotateSecret(ctx, name, admin.NewSecret{KeepOld: week})
		g.withdraw = func() error { return errorOf(operator.EndOldSecrets(ctx, name)) }
	case "block":
		g.withdraw = func() error { return errorOf(operator.BlockName(ctx, admin.NewBlockedName{Name: name}, false)) }
	case "document":
		g.withdraw = func() error {
			return errorOf(operator.ApplyDocument(ctx, []byte("accounts: []"), client.ApplyOptions{}))
		}
	case "demote":
		g.credentials = []credential{newLogin("the rights of "+name, "/flotilla/v1/accounts", login)}
		g.withdraw = func() error { return errorOf(operator.SetAdmin(ctx, name, false)) }
	case "revoke-all":
		g.credentials = g.credentials[1:]
		g.withdraw = func() error { return errorOf(operator.RevokeTokens(ctx)) }
	default:
		err = fmt.Errorf("%w: there is no withdrawal %q", errStuck, how)
	}
	return g, err
}

func (s step) needsHtpasswd() bool {
	return s.action == "withdraw" && strings.HasPrefix(s.how, "file-")
}

// createHtpasswd gives the nodes of the centre one empty htpasswd file. They must not have started.
func (w *world) createHtpasswd() error {
	file := filepath.Join(w.dir, "htpasswd")
	for _, m := range w.centre {
		m.Htpasswd = file
	}
	return os.WriteFile(file, nil, 0o600)
}

// grantHtpasswdLine adds a line to the htpasswd file. To end it, an account of the same name is added, and is withdrawn
// as how says after "file-".
func (w *world) grantHtpasswdLine(ctx context.Context, name, how string) (g grant, _ error) {
	login := registryClient{account: name, password: "the password in the file"}
	file := w.centre[0].Htpasswd
	hash, hashErr := bcrypt.GenerateFromPassword([]byte(login.password), bcrypt.MinCost)
	lines, readErr := os.ReadFile(file)
	if err := cmp.Or(hashErr, readErr); err != nil {
		return g, err
	}
	if err := os.WriteFile(file, fmt.Appendf(lines, "%s:%s\n", name, hash), 0o600); err != nil {
		return g, err
	}
	g.withdraw = func() error {
		account, err := w.grantAccount(ctx, name, strings.TrimPrefix(how, "file-"))
		if err != nil {
			return err
		}
		return account.withdraw()
	}
	err := require(ctx, func() (err error) { // a node reads the file once a second
		g.credentials, err = w.listLogins(ctx, name, login)
		return err
	})
	return g, err
}

const initialPassword = "the initial password"

func (s step) needsInitialDocument() bool {
	return s.action == "withdraw" && strings.HasPrefix(s.how, "initial-")
}

// writeInitialDocument gives the nodes of the centre a document that is only for a new mesh, as "flotilla init" does. Its accounts
// are named after their withdrawals. Each call writes another version, which nodes would apply if it were an ordinary document.
func (w *world) writeInitialDocument() error {
	file := filepath.Join(w.dir, "initial.yaml")
	for _, m := range w.centre {
		m.Apply = file
	}
	return os.WriteFile(file, fmt.Appendf(nil, `# apply: only to a new mesh
# %s
accounts:
  - {name: initial-rotate, admin: true, password: %[2]q}
  - {name: initial-remove, admin: true, password: %[2]q}
`, w.makeName("version"), initialPassword), 0o600)
}

// grantInitialAccount returns the account how of the initial document. Its withdrawal also rewrites that document.
func (w *world) grantInitialAccount(ctx context.Context, _, how string) (g grant, err error) {
	g.credentials, err = w.listLogins(ctx, how, registryClient{account: how, password: initialPassword})
	g.withdraw = func() (err error) {
		if how == "initial-remove" {
			_, err = w.operator().RemoveAccount(ctx, how, false)
		} else {
			_, err = w.operator().RotateSecret(ctx, how, admin.NewSecret{Password: "the second password"})
		}
		return cmp.Or(err, w.writeInitialDocument())
	}
	return g, err
}

// enrolSite enrols as a new machine, and returns its credentials.
func enrolSite(ctx context.Context, m *machine, name, token string) (login registryClient, _ error) {
	secret := sitelist.NewSecret()
	hash := sitelist.HashSecret(secret)
	login.account, login.password = sitelist.Credentials(name, secret)
	body, err := json.Marshal(sitelist.EnrolRequest{Token: token, Name: name, MeshID: hash[:32], SecretHash: hash})
	if err != nil {
		return login, err
	}
	return login, errorOf(registryClient{}.at(m).send(ctx, http.MethodPost, sitelist.EnrolPath, newBlob("application/json", body)))
}

func (w *world) grantSite(ctx context.Context, name, how string) (g grant, _ error) {
	operator := w.operator()
	rights := admin.SiteEdit{Allow: []string{"**"}}
	token, err := operator.AddSiteToken(ctx, admin.NewSiteToken{Name: name, Names: name + "*", SiteEdit: rights, Uses: 1000})
	if err != nil {
		return g, err
	}
	if how == "site-token" {
		g.credentials = []credential{{"the enrolment token " + name, func(ctx context.Context, m *machine) error {
			return errorOf(enrolSite(ctx, m, w.makeName(name), token.Token))
		}}}
		g.withdraw = func() error { return errorOf(operator.RemoveSiteToken(ctx, name)) }
		return g, nil
	}
	login, err := enrolSite(ctx, w.nodeAt("centre"), name, token.Token)
	if err != nil {
		return g, err
	}
	g.credentials, err = w.listLogins(ctx, name, login)
	g.credentials = append(g.credentials, newLogin("the poll of "+name, sitelist.ListPath, login))
	g.withdraw = func() error {
		if how == "site-replace" {
			return errorOf(operator.AddSite(ctx, admin.NewSite{Name: name, SiteEdit: rights, Replace: true}))
		}
		_, err := operator.RemoveSite(ctx, name)
		if err == nil && errorOf(enrolSite(ctx, w.nodeAt("centre"), name, token.Token)) == nil {
			return &violation{claimWithdrawn, errors.New("a removed site has enrolled again with its old token")}
		}
		return err
	}
	return g, err
}

// makeName returns a name that no step has used.
func (m *model) makeName(prefix string) string {
	m.namesMade++
	return fmt.Sprint(prefix, "-", m.namesMade)
}

// withdrawCredentials makes credentials, uses them at every node so that it caches them, and ends them as how says. The
// node that has answered must refuse them at once, and the others as soon as they follow.
func (w *world) withdrawCredentials(ctx context.Context, s step) error {
	makeGrant := w.grantAccount
	if strings.HasPrefix(s.how, "site-") {
		makeGrant = w.grantSite
	}
	if s.needsHtpasswd() {
		makeGrant = w.grantHtpasswdLine
	}
	if s.needsInitialDocument() {
		makeGrant = w.grantInitialAccount
	}
	g, err := makeGrant(ctx, w.makeName(s.how), s.how)
	if err != nil {
		return err
	}
	for _, c := range g.credentials {
		for _, m := range w.upOutside("") {
			if err := poll(ctx, claimTimeout, func() error { return c.use(ctx, m) }); err != nil {
				return fmt.Errorf("%s does not work at %s: %w", c.label, m.Name, err)
			}
		}
	}
	w.tally.addDenial(claimWithdrawn)
	if err := g.withdraw(); err != nil {
		return err
	}
	for _, c := range g.credentials {
		if c.use(ctx, w.nodeAt("centre")) == nil {
			return &violation{claimWithdrawn, fmt.Errorf("%s still works", c.label)}
		}
	}
	w.withdrawn = append(w.withdrawn, g.credentials...)
	return w.expectRefused(ctx, g.credentials, w.upOutside(""))
}

// checkWithdrawn tries all withdrawn credentials at a node, as after a restart or a restore.
func (w *world) checkWithdrawn(ctx context.Context, s step) error {
	if len(w.withdrawn) == 0 {
		return errNoClaim
	}
	return w.expectRefused(ctx, w.withdrawn, []*machine{w.nodeAt(s.at)})
}

func (w *world) expectRefused(ctx context.Context, credentials []credential, nodes []*machine) error {
	for _, c := range credentials {
		for _, m := range nodes {
			if err := w.expect(ctx, claimWithdrawn, func() error {
				if err := c.use(ctx, m); statusOf(err) != http.StatusUnauthorized && statusOf(err) != http.StatusForbidden {
					return fmt.Errorf("%s is not refused at %s: %v", c.label, m.Name, err)
				}
				return nil
			}); err != nil {
				return err
			}
		}
	}
	return nil
}
