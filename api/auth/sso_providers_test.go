package auth_test

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// providerForm has the claims that a provider sends for a developer, and the changes that make her an outsider.
type providerForm struct {
	name            string // of her account
	token, userInfo idptest.Claims
	outsider        idptest.Claims
}

// TestProviderRecipes applies each recipe of the manual. Only the issuer and the client become the mock's.
func TestProviderRecipes(t *testing.T) {
	type claims = idptest.Claims
	forms := map[string]providerForm{
		"Microsoft Entra ID": {
			name:     "ann.o'neil@example.com",
			token:    claims{"preferred_username": "Ann.O'Neil@example.com", "tid": "1", "ver": "2.0", "roles": []string{"developer"}},
			outsider: claims{"roles": nil},
		},
		"Google": {name: ssoAnn, token: claims{"email": ssoAnn, "email_verified": true, "hd": "example.com", "azp": idptest.ClientID}, outsider: claims{"hd": nil}},
		"Okta": {
			name: ssoAnn, token: claims{"email": ssoAnn, "preferred_username": ssoAnn},
			userInfo: claims{"email": ssoAnn, "email_verified": true, "groups": []string{"Everyone", "registry-developers"}},
			outsider: claims{"groups": []string{"Everyone"}},
		},
		"Keycloak": {
			name:     ssoAnn,
			token:    claims{"email": ssoAnn, "email_verified": true, "preferred_username": "ann", "azp": idptest.ClientID, "groups": []string{"/registry/developers"}},
			outsider: claims{"groups": []string{"/shop/developers"}},
		},
		"Dex": {name: ssoAnn, token: claims{"email": ssoAnn, "email_verified": true, "groups": []string{"acme:developers"}}, outsider: claims{"groups": nil}},
		"Authentik": {
			name:     ssoAnn,
			token:    claims{"email": ssoAnn, "email_verified": false, "preferred_username": "ann", "groups": []string{"developers"}},
			outsider: claims{"groups": []string{}},
		},
	}
	page, err := os.ReadFile("../../docs/guides/access/sso-providers.md")
	wantErr(t, "the page", err, nil)
	dir := t.TempDir()
	wantErr(t, "the secret", os.WriteFile(filepath.Join(dir, "client.secret"), []byte(idptest.ClientSecret), 0o600), nil)
	recipes := regexp.MustCompile("(?s)\n## ([^\n]+)\n.*?```yaml\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(recipes) != len(forms) {
		t.Fatalf("%d recipes for %d providers", len(recipes), len(forms))
	}
	for _, recipe := range recipes {
		t.Run(recipe[1], func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m, form := newSSOMesh(t), forms[recipe[1]]
				_, _, err := m.first.AddUser(t.Context(), "test", "root", rootPassword, true)
				wantErr(t, "a local administrator", err, nil)
				printed, err := settings.Load(strings.NewReader(recipe[2]), dir)
				wantErr(t, "the references", err, nil)
				_, result, err := ssoDocument(m.first).Apply(t.Context(), printed, settings.ApplyOptions{DryRun: true})
				if err != nil || slices.ContainsFunc(result.Warnings, func(text string) bool { return !strings.Contains(text, "trustNames") }) {
					t.Fatalf("as printed: %v, with the warnings %q", err, result.Warnings)
				}
				atMock := regexp.MustCompile(`(?m)^  issuer: .*\n  client: .*$`).ReplaceAllLiteralString(recipe[2],
					fmt.Sprintf("  issuer: %q\n  client: %s\n  ca: %q", m.provider.URL, idptest.ClientID, m.provider.CA))
				if atMock == recipe[2] {
					t.Fatal("the recipe does not start with issuer and client")
				}
				document, err := settings.Load(strings.NewReader(atMock), dir)
				wantErr(t, "the references", err, nil)
				m.mustApply(string(document))
				m.provider.SetUserInfo(form.userInfo)
				person := func(changes ...claims) claims {
					all := claims{"email": nil, "email_verified": nil, "groups": nil}
					for _, more := range changes {
						maps.Copy(all, more)
					}
					return all
				}
				m.refuses(person(form.token, form.outsider), "may not use")
				password := m.issue(m.logIn(person(form.token)), "docker")
				wantErr(t, "a push", m.second.may(basic(form.name, password), "apps/web", auth.Push), nil)
				wantErr(t, "another folder", m.second.may(basic(form.name, password), "other/web", auth.Pull), oci.ErrDenied)
			})
		})
	}
}

func TestGoogleWithAddressPatternWarns(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		const login = `{"issuer": "https://accounts.google.com", "client": "a", "who": ["*@example.com"]}`
		_, result, err := ssoDocument(m.first).Apply(t.Context(), []byte("login: "+login), settings.ApplyOptions{DryRun: true})
		if err != nil || !strings.Contains(strings.Join(result.Warnings, "\n"), "groups: hd") {
			t.Errorf("warnings %q, %v", result.Warnings, err)
		}
		if _, warnings := m.mustApply(m.section(`who: ["*@example.com"]`)); strings.Contains(warnings, "hd") {
			t.Errorf("with another provider: %s", warnings)
		}
		m.store.put("auth/login", login) // apply would contact the provider
		if got := m.first.SSOWarnings(); len(got) != 1 || !strings.Contains(got[0], "groups: hd") {
			t.Errorf("the status: %q", got)
		}
	})
}

func TestSSOTrustsNamesOnlyOnRequest(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.refuses(idptest.Claims{"email_verified": false}, "trustNames")
		if _, warnings := m.mustApply(m.section("trustNames: true")); !strings.Contains(warnings, "any unused name") {
			t.Errorf("warnings: %s", warnings)
		}
		m.logIn(idptest.Claims{"email_verified": false})
		m.logIn(idptest.Claims{"email_verified": nil})
		m.refuses(idptest.Claims{"email_verified": false, "sub": "2"}, "belongs to another account")
		m.mustApply(m.section("trustNames: true, name: preferred_username"))
		m.logIn(idptest.Claims{"email_verified": false, "preferred_username": ssoAnn})
		m.mustApply(m.section("trustNames: true, name: 'https://example.com/claims/user.name'"))
		m.logIn(idptest.Claims{"email_verified": false, "https://example.com/claims/user.name": ssoAnn})
	})
}

func TestSSOAcceptsValidAddresses(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		for _, address := range []string{
			"Ann.O'Neil@example.com", "ann_gmail.com#EXT#@contoso.onmicrosoft.com", strings.Repeat("a", 55) + "@example.com", "_ops@example.com", "r&d$@example.com",
		} {
			claims, name := idptest.Claims{"sub": address, "email": address}, strings.ToLower(address)
			password := m.issue(m.logIn(claims), "docker")
			m.mustApply(fmt.Sprintf(`rules: [{who: [%q], repositories: [own], allow: [pull]}]`, name))
			wantErr(t, address, m.second.may(basic(address, password), "own", auth.Pull), nil)
		}
		for _, text := range []string{`rules: [{who: ["*#ext#@a.example"], repositories: [a], allow: []}]`, `teams: [{name: a, admins: ["o'neil@a.example"]}]`} {
			if _, err := m.first.applyWithTeams(t, text); err != nil {
				t.Errorf("%s: %v", text, err)
			}
		}
		for _, address := range []string{"a*@example.com", "a/b@example.com", "a b@example.com", "=a@example.com", "a@b'c", strings.Repeat("a", 117) + "@example.com"} {
			m.refuses(idptest.Claims{"email": address}, "cannot be used here")
		}
	})
}

func numberedGroups(count int) (groups []string) {
	for i := range count {
		groups = append(groups, fmt.Sprint("g", i))
	}
	return groups
}

func TestSSOKeepsNamedGroupsBeyondTheLimit(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		const grant = `{who: ["group:g600"], repositories: ["team-a/**"], allow: [pull, push]}`
		m.mustApply(m.section(`who: ["group:g1"]`) + "\nrules: [" + grant + "]")
		m.first.mustApplyWithTeams(t, `teams: [{name: shop, admins: ["group:g2"]}]`)
		many := idptest.Claims{"groups": numberedGroups(610)}
		m.refuses(idptest.Claims{"groups": numberedGroups(5001)}, "5001 groups")
		session := m.logIn(many)
		if got := m.first.DescribeSSOAccount(m.principalOf(session)).Groups; !slices.Equal(got, []string{"g1", "g2", "g600"}) {
			t.Errorf("groups %q", got)
		}
		ann := basic(ssoAnn, m.issue(session, "docker"))
		rule := func(group, repositories, allow string) string {
			return fmt.Sprintf(`{who: ["group:%s"], repositories: [%q], allow: [%s]}, `, group, repositories, allow)
		}
		for _, row := range []struct {
			what, before, more, repo string
			act                      auth.Action
			want                     *oci.Error
		}{
			{"a kept group", "", "", "team-a/app", auth.Push, nil},
			{"a denial of an omitted group", rule("g7", "team-a/app", ""), "", "team-a/app", auth.Pull, oci.ErrDenied},
			{"the same with rules that add up", rule("g7", "team-a/app", ""), "addUpRules: true", "team-a/app", auth.Pull, oci.ErrDenied},
			{"the same in her team", rule("g7", "shop/**", ""), "", "shop/app", auth.Pull, oci.ErrDenied},
			{"outside the denial", rule("g7", "team-a/app", ""), "", "team-a/web", auth.Push, nil},
			{"a denial of another group", rule("g610", "team-a/app", ""), "", "team-a/app", auth.Push, nil},
			{"a restriction of an omitted group", rule("g7", "team-a/app", "pull"), "", "team-a/app", auth.Push, oci.ErrDenied},
			{"within the restriction", rule("g7", "team-a/app", "pull"), "", "team-a/app", auth.Pull, nil},
			{"a grant to an omitted group", rule("g7", "new", "pull"), "", "new", auth.Pull, oci.ErrDenied},
		} {
			m.mustApply("rules: [" + row.before + grant + "]\n" + cmp.Or(row.more, "addUpRules: false"))
			wantErr(t, row.what, m.second.may(ann, row.repo, row.act), row.want)
		}
		m.logIn(many)
		wantErr(t, "the grant after the next login", m.second.may(ann, "new", auth.Pull), nil)
	})
}
