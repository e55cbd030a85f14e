package auth_test

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

func TestEmailAddressesAndReservedNames(t *testing.T) {
	n := house(t)
	for name, want := range map[string]*oci.Error{
		"joe@example.org": nil, "joe+ci@example.org": nil,
		"Joe@example.org": oci.ErrUnsupported, "joe@": oci.ErrUnsupported, "@example.org": oci.ErrUnsupported, "a@b@c": oci.ErrUnsupported,
		"a@b+c": oci.ErrUnsupported, "shop+joe": oci.ErrUnsupported, strings.Repeat("a", 123) + "@b.org": oci.ErrUnsupported,
		"operator": nil, "site-list": nil, "account:operator": oci.ErrUnsupported,
	} {
		_, _, err := n.AddUser(ctxOf(t), "test", name, annPassword, false)
		wantErr(t, name, err, want)
		if _, err := n.applyWithTeams(t, `robots: [{name: "`+name+`", secret: `+teamRobotSecret+`}]`); err == nil {
			t.Errorf("a document made the robot %s", name)
		}
	}
	wantErr(t, "a login", n.may(basic("joe+ci@example.org", annPassword), "shared/a", auth.Pull), nil)

	n.mustApplyWithTeams(t, `robots: [{name: retention, secret: `+teamRobotSecret+`}]`)
	wantErr(t, "a robot with the name of an actor", n.may(basic("retention", teamRobotSecret), "shared/a", auth.Pull), nil)
}

func TestGroupsAndNamePatternsInRules(t *testing.T) {
	n := house(t)
	if _, _, err := n.AddUser(ctxOf(t), "test", "joe@example.org", annPassword, false); err != nil {
		t.Fatal(err)
	}
	n.mustApplyWithTeams(t, `rules:
  - {who: ["*@example.org", "an*"], repositories: [by-name], allow: [pull]}
  - {who: ["group:CN=Shop, OU=Teams"], repositories: [by-group], allow: [pull]}`)
	wantErr(t, "a domain", n.may(basic("joe@example.org", annPassword), "by-name", auth.Pull), nil)
	wantErr(t, "a prefix", n.may(basic("ann", annPassword), "by-name", auth.Pull), nil)
	wantErr(t, "another name", n.may(basic("bob", bobPassword), "by-name", auth.Pull), oci.ErrDenied)

	setGroups := func(groups ...string) error {
		_, err := n.OperatorManager().SetGroups(ctxOf(t), "bob", groups)
		return err
	}
	wantErr(t, "join", setGroups("CN=Shop, OU=Teams", "other"), nil)
	token := n.token(t, "bob", bobPassword, "repository:by-group:pull")
	wantErr(t, "a member", n.may(bearer(token), "by-group", auth.Pull), nil)
	wantErr(t, "leave", setGroups("cn=shop, ou=teams"), nil)
	wantErr(t, "a former member, whose token is still valid", n.may(bearer(token), "by-group", auth.Pull), oci.ErrDenied)
	for _, group := range []string{"", " a", "a*", "a\n", strings.Repeat("a", 129)} {
		wantErr(t, "the group "+group, setGroups(group), oci.ErrUnsupported)
	}

	n.mustApplyWithTeams(t, `rules: [{who: ["group:a", bob], repositories: [x], allow: [pull]}]`)
	n.mustApplyWithTeams(t, `rules: [{who: ["group:a, bob"], repositories: [x], allow: [pull]}]`)
	wantErr(t, "a group whose name reads like two entries", n.may(basic("bob", bobPassword), "x", auth.Pull), oci.ErrDenied)
	for _, entry := range []string{"group:", "group:a*", "team:", "team:A", "site:a", "a**", "a b*"} {
		_, err := n.applyWithTeams(t, `rules: [{who: ["`+entry+`"], repositories: [x], allow: [pull]}]`)
		wantErr(t, entry, err, oci.ErrUnsupported)
	}
}
