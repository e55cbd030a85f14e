package auth_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func (n *node) block(t testing.TB, name string) admin.NameBlocked {
	t.Helper()
	done, err := n.OperatorManager().Block(t.Context(), admin.NewBlockedName{Name: name}, false)
	if err != nil {
		t.Fatal(err)
	}
	return done
}

func (n *node) withCertificateOf(name string) *http.Request {
	r := httptest.NewRequest(http.MethodGet, "/v2/", nil)
	r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{{Subject: pkix.Name{CommonName: name}, NotAfter: n.clock.now().Add(time.Hour)}}}}
	return r
}

// newNodeWithAllLogins accepts client certificates, and has an htpasswd file in which the names have bobPassword.
func newNodeWithAllLogins(t *testing.T, names ...string) *node {
	var lines []string
	for _, name := range names {
		lines = append(lines, line(t, name, bobPassword, 4))
	}
	path := t.TempDir() + "/htpasswd"
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	return newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Certificates, cfg.Htpasswd = true, path })
}

func TestBlockOutlastsAccountAndDocuments(t *testing.T) {
	n := newNodeWithAllLogins(t, "Joe@Example.org")
	furnish(t, n)
	n.block(t, "joe@EXAMPLE.org")
	wantErr(t, "another spelling", n.may(basic("Joe@Example.org", bobPassword), "shared/a", auth.Pull), oci.ErrUnauthorized)
	if done := n.block(t, "anne"); len(done.Warnings) != 1 {
		t.Errorf("a misspelt name warns %q", done.Warnings)
	}
	n.block(t, "ann")
	_, err := n.Identify(basic("ann", annPassword))
	wantErr(t, "a login", err, oci.ErrUnauthorized)
	if check, err := n.OperatorManager().CheckAccess("ann", "team-a/x"); err != nil || check.Actions[0].Allowed {
		t.Errorf("access check: %+v, %v", check, err)
	}
	n.mustApplyWithTeams(t, "accounts: [{name: root, admin: true}]")
	if out := n.mustApplyWithTeams(t, fmt.Sprintf("accounts: [{name: root, admin: true}, {name: ann, password: %q}]", annPassword)); !strings.Contains(out, "ann is blocked") {
		t.Errorf("adding her again says %q", out)
	}
	wantErr(t, "the new account", n.may(basic("ann", annPassword), "team-a/x", auth.Pull), oci.ErrUnauthorized)
	list, err := n.OperatorManager().Accounts()
	if err != nil || len(list.Blocked) != 3 || !list.Accounts[0].Blocked || !list.Accounts[1].Blocked || list.Accounts[2].Blocked {
		t.Errorf("%+v, %v", list, err)
	}
	_, err = n.OperatorManager().Unblock(t.Context(), "ANN")
	wantErr(t, "unblock", err, nil)
	wantErr(t, "afterwards", n.may(basic("ann", annPassword), "team-a/x", auth.Pull), nil)

	n.block(t, "token:Jürgen")
	if list, _ := n.OperatorManager().Accounts(); list.Blocked[2].Name != "token:jürgen" || len(n.list("account-block/=")) != 1 {
		t.Errorf("a subject that is no valid key: %+v", list.Blocked)
	}

	n.put("account-block/ann", "from a newer version")
	wantErr(t, "an unreadable block", n.may(basic("ann", annPassword), "team-a/x", auth.Pull), oci.ErrUnauthorized)
}

func TestBlockRefusals(t *testing.T) {
	n, ann := houseWithShop(t)
	operator := n.OperatorManager()
	for what, row := range map[string]struct {
		m    auth.Manager
		in   admin.NewBlockedName
		want *oci.Error
	}{
		"a team's administrator": {ann, admin.NewBlockedName{Name: "shop+ci"}, oci.ErrDenied},
		"a pattern":              {operator, admin.NewBlockedName{Name: "*"}, oci.ErrUnsupported},
		"anonymous clients":      {operator, admin.NewBlockedName{Name: "Anonymous"}, oci.ErrUnsupported},
		"a reason of two lines":  {operator, admin.NewBlockedName{Name: "bob", Reason: "a\nb"}, oci.ErrUnsupported},
		"the last administrator": {operator, admin.NewBlockedName{Name: "Root"}, oci.ErrConflict},
	} {
		_, err := row.m.Block(t.Context(), row.in, false)
		wantErr(t, what, err, row.want)
	}

	_, _, err := n.SetAdmin(t.Context(), "test", "bob", true)
	wantErr(t, "a second administrator", err, nil)
	n.meet = func() {
		n.meet = nil
		n.block(t, "bob")
	}
	_, err = operator.Block(t.Context(), admin.NewBlockedName{Name: "root"}, false)
	wantErr(t, "both administrators at once", err, oci.ErrConflict)
	_, _, err = n.SetAdmin(t.Context(), "test", "root", false)
	wantErr(t, "demoting the one who is not blocked", err, oci.ErrConflict)
	_, err = n.applyWithTeams(t, "accounts: [{name: bob, admin: true}]")
	wantErr(t, "a document with only the blocked one", err, oci.ErrConflict)
	if done, err := operator.Block(t.Context(), admin.NewBlockedName{Name: "root", Last: true}, false); err != nil || len(done.Warnings) != 1 {
		t.Errorf("on purpose: %+v, %v", done, err)
	}
}

func TestBlockAndRemovalListWhatKeepsWorking(t *testing.T) {
	n, _ := houseWithShop(t) // ann has added shop+ci
	_, _, err := n.SetAdmin(t.Context(), "test", "ann", true)
	wantErr(t, "promote", err, nil)
	root, ann := n.managerOf(t, "root", rootPassword), n.managerOf(t, "ann", annPassword)
	rotate := func(m auth.Manager, name string, keepOld time.Duration) {
		t.Helper()
		_, err := m.Rotate(t.Context(), name, admin.NewSecret{KeepOld: keepOld})
		wantErr(t, "rotate "+name, err, nil)
	}
	for _, name := range []string{"kept", "replaced", "rotated"} {
		wantErr(t, name, addRobotAs(t, root, name), nil)
		rotate(ann, name, 0)
	}
	rotate(root, "kept", time.Hour)
	rotate(root, "replaced", 0)
	rotate(root, "shop+ci", 0)
	door, err := ann.Add(t.Context(), admin.NewAccount{Name: "door", Kind: admin.RobotAccount, Admin: true})
	wantErr(t, "an administrator robot", err, nil)
	wantErr(t, "its own robot", addRobotAs(t, n.managerOf(t, "door", door.Secret), "behind"), nil)
	n.put("auth/account/older", string(n.list("auth/account/door")[0].Value))

	want := admin.Handover{Teams: []string{"shop"}, UnknownAuthors: 1, Accounts: []admin.AuthoredAccount{
		{Name: "door", Kind: admin.RobotAccount, Admin: true, By: "ann", KnowsSecret: true},
		{Name: "kept", Kind: admin.RobotAccount, By: "ann", KnowsSecret: true},
		{Name: "rotated", Kind: admin.RobotAccount, By: "ann", KnowsSecret: true},
		{Name: "shop+ci", Kind: admin.RobotAccount, By: "ann"},
		{Name: "behind", Kind: admin.RobotAccount, By: "door", KnowsSecret: true},
	}}
	if got := n.block(t, "Ann").Handover; !reflect.DeepEqual(got, want) {
		t.Errorf("block: %+v", got)
	}
	if done, err := root.Remove(t.Context(), "ann", false); err != nil || !reflect.DeepEqual(done.Handover, want) {
		t.Errorf("remove: %+v, %v", done.Handover, err)
	}
	accounts, _ := n.Accounts()
	if acc := accounts[slices.IndexFunc(accounts, func(a admin.Account) bool { return a.Name == "rotated" })]; acc.AddedBy != "root" || acc.SecretSetBy != "ann" {
		t.Errorf("%+v", acc)
	}
}

func TestRemovalEndsCertificateAndHiddenHtpasswdLine(t *testing.T) {
	n := newNodeWithAllLogins(t, "ann")
	furnish(t, n)
	n.apply(t, `rules: [{who: ["group:temps"], repositories: ["hr/**"], allow: []}, {who: ["*"], repositories: ["**"], allow: [pull]}]`)
	_, err := n.OperatorManager().SetGroups(t.Context(), "ann", []string{"temps"})
	wantErr(t, "joining", err, nil)
	_, err = n.RemoveAccount(t.Context(), "test", "ann", false)
	wantErr(t, "remove", err, nil)
	n.block(t, "ann")
	for _, want := range []*oci.Error{oci.ErrUnauthorized, oci.ErrUnauthorized, nil} { // blocked, only removed, admitted
		wantErr(t, "the certificate", n.may(n.withCertificateOf("ann"), "hr/x", auth.Pull), want)
		wantErr(t, "the htpasswd line", n.may(basic("ann", bobPassword), "hr/x", auth.Pull), want)
		if want != nil {
			if done, err := n.OperatorManager().Unblock(t.Context(), "ann"); err != nil || len(done.Warnings) != 1 {
				t.Fatalf("unblock: %+v, %v", done, err)
			}
		}
	}

	n.mustApplyWithTeams(t, "accounts: [{name: root, admin: true}, {name: bob, groups: [temps]}]")
	if out := n.mustApplyWithTeams(t, "accounts: [{name: root, admin: true}, {name: bob}]"); !strings.Contains(out, "this widens access: bob") {
		t.Errorf("a document that takes bob out of the group says %q", out)
	}
	for wantWarnings, groups := range [][]string{{"temps"}, nil} {
		if done, err := n.OperatorManager().SetGroups(t.Context(), "bob", groups); err != nil || len(done.Warnings) != wantWarnings {
			t.Errorf("the groups %q: %+v, %v", groups, done, err)
		}
	}
}

func TestSecondRemovalKeepsHtpasswdLineEnded(t *testing.T) {
	n := newNodeWithAllLogins(t, "shop+ci")
	furnish(t, n)
	n.mustApplyWithTeams(t, "teams: [{name: shop, admins: [ann]}]")
	withoutFile := newNode(t, n.agreed, n.clock, nil)
	wantErr(t, "the line before any removal", errorOf(n.Identify(basic("shop+ci", bobPassword))), nil)

	for i, remover := range []*node{n, withoutFile} {
		wantErr(t, "add", addRobotAs(t, withoutFile.OperatorManager(), "shop+ci"), nil)
		wantErr(t, "remove", errorOf(remover.RemoveAccount(t.Context(), "test", "shop+ci", false)), nil)

		_, err := n.Identify(basic("shop+ci", bobPassword))
		wantErr(t, fmt.Sprint("the line after removal ", i+1), err, oci.ErrUnauthorized)
	}
}

func TestFullShardForgetsTheRemovalThatMattersLeast(t *testing.T) {
	const (
		older       = `"at":"2026-01-01T00:00:00Z",`
		newer       = `"at":"2026-02-01T00:00:00Z",`
		certificate = `"certificate":true`
		htpasswd    = `"htpasswd":true`
		owner       = `"owner":{"issuer":"https://idp.example","subject":"1"}`
	)
	for name, row := range map[string]struct{ kept, forgotten string }{
		"a certificate before a line of htpasswd":      {older + htpasswd, newer + certificate},
		"a line of htpasswd before an administrator":   {older + owner, newer + htpasswd},
		"the older of two records that matter equally": {newer + htpasswd, older + htpasswd},
	} {
		n := house(t)
		wantErr(t, "the removal that reveals bob's shard", errorOf(n.RemoveAccount(t.Context(), "test", "bob", false)), nil)
		shard := n.list("account-removed/")[0].Key
		_, _, err := n.AddUser(t.Context(), "test", "bob", bobPassword, false)
		wantErr(t, "adding bob again", err, nil)

		// The record to keep sorts first, so that the order of names cannot decide.
		records := fmt.Sprintf(`"a-kept":{%s},"forgotten":{%s}`, row.kept, row.forgotten)
		for i := range 98 {
			records += fmt.Sprintf(`,"user%d":{%s}`, i, newer+owner)
		}
		n.put(shard, "{"+records+"}")

		wantErr(t, "the removal", errorOf(n.RemoveAccount(t.Context(), "test", "bob", false)), nil)

		stored := string(n.list(shard)[0].Value)
		for record, want := range map[string]bool{"bob": true, "a-kept": true, "forgotten": false} {
			if got := strings.Contains(stored, `"`+record+`"`); got != want {
				t.Errorf("%s: after one more removal, the record %q is stored: %t, want %t", name, record, got, want)
			}
		}
	}
}

func TestDocumentMustLeaveAnAdministratorWhoCanLogIn(t *testing.T) {
	const accounts = "accounts: [{name: root}, {name: ann}]\n"
	adminByRule := func(name string) string {
		return fmt.Sprintf(`rules: [{who: [%s], repositories: ["**"], allow: [admin]}]`, name)
	}
	adminRobot := func(expires string) string {
		return fmt.Sprintf("robots: [{name: ci, secret: %s, admin: true, expires: %q}]", teamRobotSecret, expires)
	}

	for name, row := range map[string]struct {
		document            string
		acceptsCertificates bool
		want                *oci.Error
	}{
		"a user, by a rule":                    {adminByRule("ann"), false, nil},
		"a certificate":                        {adminByRule("machine"), true, nil},
		"a certificate that is not accepted":   {adminByRule("machine"), false, oci.ErrConflict},
		"the certificate of a removed account": {adminByRule("bob"), true, oci.ErrConflict},
		"a certificate that may only pull":     {`rules: [{who: [machine], repositories: ["**"], allow: [pull]}]`, true, oci.ErrConflict},
		"a robot":                              {adminRobot("2027-01-01"), false, nil},
		"a robot that has expired":             {adminRobot("2020-01-01"), false, oci.ErrConflict},
	} {
		n := newNode(t, newAgreed(), morning(), func(cfg *auth.Config) { cfg.Certificates = row.acceptsCertificates })
		furnish(t, n)

		_, err := n.applyWithTeams(t, accounts+row.document)

		wantErr(t, "a document whose only administrator is "+name, err, row.want)
	}
}

func TestRemovalsAndTheirUndoingWarn(t *testing.T) {
	n := newNodeWithAllLogins(t, "ann")
	furnish(t, n)
	n.mustApplyWithTeams(t, "accounts: [{name: root, admin: true}, {name: bob}]")
	if out := n.mustApplyWithTeams(t, "accounts: [{name: root, admin: true}, {name: bob}, {name: ann, password: long-enough-1}]"); !strings.Contains(out, "ann was removed on") {
		t.Errorf("an older document says %q", out)
	}
	if done, err := n.OperatorManager().Remove(t.Context(), "root", false); err != nil || len(done.Warnings) != 1 {
		t.Errorf("removing the last administrator: %+v, %v", done, err)
	}
}

func TestDeniedTeamAdministratorManagesNothing(t *testing.T) {
	n, ann := houseWithShop(t)
	rule := func(who, repositories, allow string) string {
		return fmt.Sprintf("{who: [%q], repositories: [%q], allow: [%s]}, ", who, repositories, allow)
	}
	if out := n.mustApplyWithTeams(t, "rules: ["+rule("ann", "**", "")+"]"); !strings.Contains(out, "may know a secret of its robot shop+ci") {
		t.Errorf("denying her says %q", out)
	}
	for rules, want := range map[string]*oci.Error{
		rule("ann", "**", ""):          oci.ErrDenied,
		rule("ann", "shop", ""):        oci.ErrDenied,
		rule("ann", "shop/a/b*", ""):   oci.ErrDenied,
		rule("a*", "**/secret", ""):    oci.ErrDenied,
		rule("*", "s*p/**", ""):        oci.ErrDenied,
		rule("ann", "shopping/**", ""): nil,
		rule("bob", "**", ""):          nil,
		rule("*", "shop/frozen", ""):   nil, // no robot gets round it
		rule("team:shop", "shop/*", "pull") + rule("*", "shop/frozen", ""): oci.ErrDenied,
		rule("ann", "shop/**", "pull") + rule("*", "**", ""):               nil,
		rule("ann", "shop/a", "pull") + rule("ann", "shop/*", ""):          oci.ErrDenied,
	} {
		n.apply(t, "rules: ["+rules+"]")
		_, err := ann.Rotate(t.Context(), "shop+ci", admin.NewSecret{})
		wantErr(t, rules+"rotate", err, want)
		wantErr(t, rules+"rules", setTeamRules(t, ann, "shop", teamRule("shop+y", "shop/**", "delete")), want)
		if want != nil {
			wantErr(t, rules+"add", addRobotAs(t, ann, "shop+y"), want)
		}
	}
	n.apply(t, "addUpRules: true\nrules: ["+rule("ann", "shop/**", "pull")+rule("ann", "shop/a", "")+"]")
	wantErr(t, "a later denial among rules that add up", addRobotAs(t, ann, "shop+y"), oci.ErrDenied)
}

// TestWithdrawalNeverWidensAccess withdraws accounts, groups and teams from random meshes. No credential may
// gain anything by that, beyond what anonymous clients have.
func TestWithdrawalNeverWidensAccess(t *testing.T) {
	users := []string{"ann", "bob", "cid"}
	for seed := range uint64(60) {
		random := rand.New(rand.NewPCG(seed, 0))
		pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
		pickRule := func(patterns ...string) admin.TeamRule {
			who := pick("*", "*", "group:a", "group:a", "group:b", "group:b", "ann", "b*", "ci", "team:shop", "shop+ci")
			return teamRule(who, pick(patterns...), pick("", "", "pull", "pull push", "pull push delete list"))
		}
		n := newNodeWithAllLogins(t, "ann")
		document := fmt.Sprintf("limits: {wrongPasswords: 100000}\nanonymous: {pull: [public]}\naddUpRules: %t\nrules:\n", seed%3 == 0)
		for range 5 {
			r := pickRule("**", "**", "hr/**", "*/x", "shop/**", "shop/x")
			document += fmt.Sprintf("- {who: [%q], repositories: [%q], allow: [%s]}\n", r.Who[0], r.Repositories[0], strings.Join(r.Allow, ","))
		}
		policy, err := auth.ParseDocument([]byte(document))
		wantErr(t, "the policy", err, nil)

		document = fmt.Sprintf("teams: [{name: shop, admins: [%q]}]\naccounts:\n- {name: root, admin: true, password: %q}\n", pick("ann", "group:b"), rootPassword)
		for _, name := range users {
			document += fmt.Sprintf("- {name: %s, password: %q, groups: [%s]}\n", name, annPassword, pick("", "a", "b", "a, b", "a, b"))
		}
		document += fmt.Sprintf("robots: [{name: ci, secret: %s, groups: [a], expires: %q}]", teamRobotSecret, pick("", "2020-01-01"))
		n.mustApplyWithTeams(t, document)
		operator := n.OperatorManager()
		wantErr(t, "the team's robot", addRobotAs(t, operator, "shop+ci"), nil)

		// Random rules include some that never apply, which only an upgraded mesh has.
		n.storeUnchecked(t, "auth/policy", policy)
		n.storeTeamRules(t, "shop", []admin.TeamRule{pickRule("shop/**", "shop/x"), pickRule("shop/**", "shop/x")})

		credentials := map[string]*http.Request{
			"htpasswd": basic("ann", bobPassword), "ci": basic("ci", teamRobotSecret), "shop+ci": basic("shop+ci", teamRobotSecret), "certificate ci": n.withCertificateOf("ci"),
		}
		for _, name := range users {
			credentials[name], credentials["certificate "+name] = basic(name, annPassword), n.withCertificateOf(name)
		}
		before := n.listAllowed(credentials)
		for range 6 {
			var err error
			var left admin.Done // warns of a group whose rule restricted the account
			step, name := pick("remove", "remove", "block", "leave", "leave", "leave", "team"), pick("ann", "bob", "cid", "ci", "shop+ci")
			switch step {
			case "remove":
				_, err = operator.Remove(t.Context(), name, false)
			case "block":
				n.block(t, name)
			case "team":
				_, err = n.RemoveTeam(t.Context(), "test", "shop")
			case "leave":
				list, _ := operator.Accounts()
				group := pick("a", "b")
				left, err = operator.SetGroups(t.Context(), name, slices.DeleteFunc(list.Groups[name], func(g string) bool { return g == group }))
			}
			if err != nil && step != "leave" && !errors.Is(err, oci.ErrNotFound) {
				t.Fatalf("seed %d: %s %s: %v", seed, step, name, err)
			}
			after := n.listAllowed(credentials)
			for _, right := range after {
				if !slices.Contains(before, right) && len(left.Warnings) == 0 {
					t.Fatalf("seed %d: %s %s has granted %q in\n%s", seed, step, name, right, document)
				}
			}
			before = after
		}
	}
}

// listAllowed returns what each credential may do, and anonymous clients may not.
func (n *node) listAllowed(credentials map[string]*http.Request) (rights []string) {
	for name, r := range credentials {
		p, err := n.Identify(r)
		if err != nil {
			continue
		}
		if n.ManagerFor(p).AllowTeam(auth.Admin, "shop") == nil {
			rights = append(rights, name+" manages the team")
		}
		for _, repo := range []string{"public", "other", "hr/x", "hr/y", "shop", "shop/x", "shop/y"} {
			for _, act := range []auth.Action{auth.Pull, auth.Push, auth.Delete, auth.List} {
				if n.Allow(p, repo, act) == nil && n.Allow(auth.Principal{}, repo, act) != nil {
					rights = append(rights, fmt.Sprintf("%s may %s %s", name, act, repo))
				}
			}
		}
	}
	return rights
}

func TestCertificateWithoutARoleIsDeniedAndNotChallenged(t *testing.T) {
	n := newNodeWithAllLogins(t)
	for _, act := range []auth.Action{auth.Admin, auth.Audit} {
		wantErr(t, act.String(), n.may(n.withCertificateOf("machine"), "", act), oci.ErrDenied)
	}
}
