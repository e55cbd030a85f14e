package auth_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/idp"
	"github.com/flotilla-registry/flotilla/api/idp/idptest"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func inGroups(groups ...string) idptest.Claims { return idptest.Claims{"groups": groups} }

func (m *ssoMesh) issueWithAllRights(session *http.Request) string {
	m.t.Helper()
	password, _, err := m.first.IssuePasswordWithAllRights(m.t.Context(), m.principalOf(session), "all")
	if err != nil {
		m.t.Fatal(err)
	}
	return password
}

func (m *ssoMesh) release(in admin.NameRelease, want int) {
	m.t.Helper()
	if done, err := m.first.OperatorManager().Release(m.t.Context(), in); err != nil || len(done.Names) != want {
		m.t.Fatalf("release: %+v, %v", done, err)
	}
}

func TestSSOBlockFollowsThePerson(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(inGroups("platform")), "laptop")
		_, err := m.first.OperatorManager().Block(t.Context(), admin.NewBlockedName{Name: ssoAnn}, false)
		wantErr(t, "the only known member of login.admins", err, oci.ErrConflict)
		m.logIn(idptest.Claims{"sub": "2", "email": "bob@example.com", "groups": "platform"})
		m.first.block(t, "Ann@Example.com")
		m.wantPush("her password", password, oci.ErrUnauthorized)
		m.refuses(inGroups("platform"), "is blocked")
		_, err = m.first.RemoveAccount(t.Context(), "test", ssoAnn, false)
		wantErr(t, "remove", err, nil)
		m.refuses(idptest.Claims{"email": "ann.new@example.com"}, "is blocked")
		m.refuses(idptest.Claims{"sub": "3"}, "is blocked")
		m.wantAccounts("bob@example.com")
	})
}

func TestSSORemovalWarnsUnlessBlocked(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		for _, isBlocked := range []bool{false, true} {
			m.logIn(inGroups("team-a"))
			if isBlocked {
				m.first.block(t, ssoAnn)
			}
			done, err := m.first.OperatorManager().Remove(t.Context(), ssoAnn, false)
			if err != nil || strings.Contains(strings.Join(done.Warnings, "\n"), "flotilla user block") == isBlocked {
				t.Errorf("blocked %t: %v, with the warnings %q", isBlocked, err, done.Warnings)
			}
		}
	})
}

func TestSSORefusedLoginDestroysNothing(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")
		m.mustApply(m.section(`who: ["group:taem-a"]`))
		m.refuses(nil, "may not use")
		m.mustApply(m.section(`who: ["*@example.com"]`))
		m.wantPush("after the typo is undone", password, nil)

		m.refuses(idptest.Claims{"email": "ann@example.org"}, "may not use")
		m.wantPush("under the name that she no longer has", password, oci.ErrUnauthorized)
		m.logIn(nil)
		m.wantPush("with that name again", password, nil)
	})
}

func TestSSORefusedLoginKeepsNoStaleRights(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issueWithAllRights(m.logIn(inGroups("platform", "team-a")))
		wantErr(t, "as an administrator", m.second.may(basic(ssoAnn, password), "", auth.Admin), nil)
		groups := []string{"team-a"}
		for i := range auth.MaxProviderGroups {
			groups = append(groups, fmt.Sprint(i))
		}
		m.refusesAt(m.second, m.authorize(inGroups(groups...)), oci.ErrDenied, fmt.Sprint(len(groups), " groups"))
		wantErr(t, "without that group", m.second.may(basic(ssoAnn, password), "", auth.Admin), oci.ErrDenied)
		m.wantPush("with the group that she still has", password, nil)
	})
}

func TestSSOAccountsFollowNewSubjects(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		session := m.logIn(nil)
		password := m.issue(session, "laptop")
		m.refuses(idptest.Claims{"sub": "new"}, "can release the name")
		if _, warnings, _ := m.second.NodeWarnings(); len(warnings) != 1 || !strings.Contains(warnings[0], "flotilla user release") {
			t.Errorf("warnings %q", warnings)
		}
		m.release(admin.NameRelease{All: true}, 1)
		if warnings := m.second.SSOWarnings(); len(warnings) > 0 {
			t.Errorf("after the release: %q", warnings)
		}
		m.logIn(idptest.Claims{"sub": "new"})
		m.wantPush("with the new subject", password, nil)
		m.first.wantSession(t, session, false)
		m.refuses(idptest.Claims{"sub": "third"}, "can release the name")

		m.provider = idptest.New(t, m.clock.now)
		m.mustApply(m.section(""))
		m.release(admin.NameRelease{Name: "Ann@example.com"}, 1)
		m.wantPush("before a login at the new issuer", password, oci.ErrUnauthorized)
		m.logIn(nil)
		m.wantPush("with the new issuer", password, nil)
	})
}

func TestSSOOldAddressInheritsNoAdministration(t *testing.T) {
	for what, leave := range map[string]func(m *ssoMesh){
		"a new address": func(m *ssoMesh) { m.logIn(idptest.Claims{"email": "ann.new@example.com"}) },
		"no login":      func(m *ssoMesh) { m.clock.pass(61 * ssoDay) },
		"a removal": func(m *ssoMesh) {
			_, err := m.first.RemoveAccount(t.Context(), "test", ssoAnn, false)
			wantErr(t, "remove", err, nil)
		},
	} {
		t.Run(what, func(t *testing.T) {
			simnet.Run(t, func(t *testing.T) {
				m := newSSOMesh(t)
				m.first.mustApplyWithTeams(t, "teams: [{name: shop, admins: ["+ssoAnn+"]}]")
				password := m.issue(m.logIn(nil), "laptop")
				leave(m)
				m.refuses(idptest.Claims{"sub": "2"}, "can release the name")
				m.release(admin.NameRelease{Name: ssoAnn}, 1)
				wantErr(t, "on purpose", m.first.ManagerFor(m.principalOf(m.logIn(idptest.Claims{"sub": "2"}))).AllowTeam(auth.Admin, "shop"), nil)
				m.wantPush("the former owner's password", password, oci.ErrUnauthorized)
			})
		})
	}
}

func TestSSOPasswordIsForRepositoriesOnly(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.first.mustApplyWithTeams(t, "teams: [{name: shop, admins: ["+ssoAnn+"]}]")
		session := m.logIn(inGroups("platform"))
		for password, want := range map[string]*oci.Error{m.issue(session, "laptop"): oci.ErrDenied, m.issueWithAllRights(session): nil} {
			m.wantPush("a push", password, nil)
			byPassword, err := m.first.Identify(basic(ssoAnn, password))
			wantErr(t, "login", err, nil)
			for _, p := range []auth.Principal{byPassword, m.principalOf(m.first.beginSession(t, ssoAnn, password))} {
				wantErr(t, "administration", m.first.Allow(p, "", auth.Admin), want)
				wantErr(t, "audit", m.first.Allow(p, "", auth.Audit), want)
				wantErr(t, "her team", m.first.ManagerFor(p).AllowTeam(auth.Admin, "shop"), want)
			}
		}
	})
}

func TestSSOLifetimeAppliesToExistingAccounts(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		password := m.issue(m.logIn(nil), "laptop")
		m.clock.pass(ssoDay - time.Second)
		m.mustApply(m.section("lifetime: 1d"))
		m.wantPush("within the day", password, nil)
		m.clock.pass(time.Second)
		m.wantPush("after it", password, oci.ErrUnauthorized)
		m.clock.pass(50 * ssoDay)
		m.logIn(nil)
		m.wantPush("after a late login", password, nil)
		if exported, _, err := ssoDocument(m.first).Export(); err != nil {
			t.Error(err)
		} else if changes, _ := m.mustApply(string(exported)); changes != "" {
			t.Errorf("the export changes %q", changes)
		}

		for _, text := range []string{"lifetime: 1m", "lifetime: 366d"} {
			_, _, err := ssoDocument(m.first).Apply(t.Context(), []byte(m.section(text)), settings.ApplyOptions{})
			wantErr(t, text, err, oci.ErrUnsupported)
		}
	})
}

func TestFirstRobotIsNoAdministratorBesideLoginAdmins(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		robot, _, _, err := newSSOMesh(t).first.AddRobot(t.Context(), "test", "ci", time.Time{}, false)
		if err != nil || robot.Admin {
			t.Errorf("%+v, %v", robot, err)
		}
	})
}

func TestSSOChecksIssuerAndSubjectWhenItStores(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		var actor string
		n := newNode(t, m.store, m.clock, func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })
		ann := idp.Person{Name: ssoAnn, Subject: strings.Repeat("1", 255)}

		wantErr(t, "a mesh without a provider", house(t).StoreSSOAccount(t, m.provider.URL, ann), oci.ErrDenied)
		wantErr(t, "another issuer", n.StoreSSOAccount(t, m.provider.URL+"/other", ann), oci.ErrDenied)
		wantErr(t, "too long a subject", n.StoreSSOAccount(t, m.provider.URL, idp.Person{Name: ssoAnn, Subject: ann.Subject + "1"}), oci.ErrDenied)
		wantErr(t, "the longest subject", n.StoreSSOAccount(t, m.provider.URL, ann), nil)
		if actor != ssoAnn {
			t.Errorf("the login was stored by %q, want %s", actor, ssoAnn)
		}
	})
}

func TestWhatARefusedLoginStores(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		numbered := func(count int) (groups []string) {
			for i := range count {
				groups = append(groups, fmt.Sprint(i))
			}
			return groups
		}
		refuse := func(name string, groups []string, want *oci.Error, wantWrite bool, wantStored string) {
			t.Helper()
			version := m.first.Version()
			what := fmt.Sprintf("a login as %s with %d groups", name, len(groups))

			wantErr(t, what, m.first.StoreSSOAccount(t, m.provider.URL, idp.Person{Name: name, Subject: "1", Groups: groups}), want)

			stored := string(m.store.list("auth/account/" + ssoAnn)[0].Value)
			if hasWritten := m.first.Version() != version; hasWritten != wantWrite || !strings.Contains(stored, wantStored) {
				t.Errorf("%s has written: %t, and left %.200s; want %t, and %s", what, hasWritten, stored, wantWrite, wantStored)
			}
		}
		for range 20 {
			wantErr(t, "a login", m.first.StoreSSOAccount(t, m.provider.URL, idp.Person{Name: ssoAnn, Subject: "1", Groups: []string{"a"}}), nil)
		}

		refuse(ssoAnn, []string{"a"}, oci.ErrTooManyRequests, false, `"groups":["a"]`)
		refuse(ssoAnn, []string{"b"}, oci.ErrTooManyRequests, true, `"groups":["b"]`)
		refuse(ssoAnn, numbered(201), oci.ErrTooManyRequests, true, "omittedGroups")
		refuse(ssoAnn, numbered(202), oci.ErrTooManyRequests, true, "omittedGroups")
		refuse(ssoAnn, numbered(202), oci.ErrTooManyRequests, false, "omittedGroups")
		refuse(ssoAnn, numbered(20000), oci.ErrDenied, false, "omittedGroups")
		refuse(ssoAnn, []string{"a", "b"}, oci.ErrTooManyRequests, true, `"groups":["a","b"]`)

		// Another name must not move the expiry of an expired account forward.
		m.clock.pass(31 * ssoDay)
		refuse("no name", []string{"a", "b"}, oci.ErrDenied, false, `"groups":["a","b"]`)

		// Without room, the account can only lose groups.
		m.store.put("auth/account/large", `{"kind":"sso"}`+strings.Repeat(" ", 8<<20))
		refuse("no name", []string{"b", "c"}, oci.ErrDenied, true, `"groups":["b"]`)
	})
}

func TestLoginWithoutAQuorumStoresNoRefusal(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.store.fail(oci.ErrUnavailable)
		syncs := m.first.syncs.Load()

		wantErr(t, "a login without a quorum", m.first.StoreSSOAccount(t, m.provider.URL, idp.Person{Name: ssoAnn, Subject: "1"}), oci.ErrUnavailable)

		if got := m.first.syncs.Load() - syncs; got != 1 {
			t.Errorf("the login has waited for the quorum %d times, want once", got)
		}
	})
}

func TestLongestNameOfAnIssuedPassword(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		ann := m.principalOf(m.logIn(nil))

		for length, want := range map[int]*oci.Error{40: nil, 41: oci.ErrUnsupported} {
			_, _, err := m.first.IssuePassword(t.Context(), ann, strings.Repeat("ä", length))
			wantErr(t, fmt.Sprintf("a name of %d characters", length), err, want)
		}
	})
}

func TestIssuedPasswordHasItsActorAndDate(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		ann := m.principalOf(m.logIn(nil))
		var actor string
		n := newNode(t, m.store, m.clock, func(cfg *auth.Config) { cfg.Settings = actorLog{cfg.Settings, &actor} })
		m.clock.pass(time.Minute)

		_, everywhere, err := n.IssuePassword(t.Context(), ann, "laptop")

		if err != nil || !everywhere || actor != ssoAnn {
			t.Fatalf("issuing a password returns %v, is by %q, and applied everywhere: %t; want %s, and true", err, actor, everywhere, ssoAnn)
		}
		if got := n.DescribeSSOAccount(ann).Passwords[0].Made; !got.Equal(m.clock.now()) {
			t.Errorf("the password dates from %v, want %v", got, m.clock.now())
		}
	})
}

func TestEachAccountIssuesPasswordsAtALimitedRate(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		ann := m.logIn(nil)
		bob := m.logIn(idptest.Claims{"sub": "2", "email": "bob@example.com"})

		for _, allowed := range []int{20, 1} {
			for range allowed {
				m.issue(ann, "laptop")
				mustSucceed(m.first.RevokePassword(t.Context(), m.principalOf(ann), "laptop"))
			}

			_, _, err := m.first.IssuePassword(t.Context(), m.principalOf(ann), "laptop")
			wantErr(t, fmt.Sprintf("a password after %d others", allowed), err, oci.ErrTooManyRequests)
			m.issue(bob, fmt.Sprint(allowed))
			m.clock.pass(11 * time.Second)
		}
	})
}

func TestNoPasswordIsIssuedBeyondTheSizeOfAllAccounts(t *testing.T) {
	for excess, want := range map[int]string{0: "", 1: "has reached its limit"} {
		simnet.RunRow(t, fmt.Sprint(excess), func(t *testing.T) {
			m := newSSOMesh(t)
			ann := m.principalOf(m.logIn(nil))
			const record = `{"kind":"sso"}` // with its padding, it stands for thousands
			used := len(m.store.list("auth/account/" + ssoAnn)[0].Value) + len(record)
			m.store.put("auth/account/large", record+strings.Repeat(" ", 8<<20-used+excess))

			_, _, err := m.first.IssuePassword(t.Context(), ann, "laptop")

			wantErrText(t, fmt.Sprintf("a password at %d bytes beyond the limit", excess), err, want)
		})
	}
}

func TestOnlyRefusedLoginsUseUpTheAllowanceOfAnAddress(t *testing.T) {
	simnet.Run(t, func(t *testing.T) {
		m := newSSOMesh(t)
		m.mustApply("limits: {wrongPasswords: 1}") // allows five at once
		m.logIn(nil)
		m.store.fail(oci.ErrUnavailable)
		m.refusesAt(m.second, m.authorize(nil), oci.ErrUnavailable, "quorum")
		m.store.fail(nil)

		for _, allowed := range []int{5, 1} {
			for range allowed {
				m.refuses(idptest.Claims{"nonce": "another"}, "nonce")
			}

			m.refusesAt(m.second, m.authorize(nil), oci.ErrTooManyRequests, "too many failed logins")
			m.clock.pass(time.Second)
		}
	})
}
