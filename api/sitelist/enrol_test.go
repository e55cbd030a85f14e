package sitelist

import (
	"strings"
	"testing"
)

func TestOnlyASitesCredentialsParse(t *testing.T) {
	secret := NewSecret()
	username, password := Credentials("shop", secret)
	if name, got, ok := ParseCredentials(username, password); name != "shop" || got != secret || !ok {
		t.Errorf("a site's credentials give %q, %q, %t; want its name and secret", name, got, ok)
	}

	for name, row := range map[string]struct{ username, password string }{
		"an account":       {"shop", password},
		"no name":          {username, secret},
		"no prefix":        {username, strings.Replace(password, secretPrefix, "", 1)},
		"a shorter secret": {username, password[:len(password)-2]},
	} {
		if site, secret, ok := ParseCredentials(row.username, row.password); site != "" || secret != "" || ok {
			t.Errorf("%s gives %q, %q, %t; want nothing", name, site, secret, ok)
		}
	}
}

func TestAnEnrolmentNeedsATokenAMeshAndAHash(t *testing.T) {
	hash := HashSecret("secret")
	for name, row := range map[string]struct {
		request EnrolRequest
		isValid bool
	}{
		"all three":        {EnrolRequest{Token: "t", MeshID: "m", SecretHash: hash}, true},
		"no token":         {EnrolRequest{MeshID: "m", SecretHash: hash}, false},
		"no mesh":          {EnrolRequest{Token: "t", SecretHash: hash}, false},
		"a malformed mesh": {EnrolRequest{Token: "t", MeshID: "m\n", SecretHash: hash}, false},
		"a shorter hash":   {EnrolRequest{Token: "t", MeshID: "m", SecretHash: hash[2:]}, false},
	} {
		if err := row.request.Check(); (err == nil) != row.isValid {
			t.Errorf("%s: the check gives %v; want it valid: %t", name, err, row.isValid)
		}
	}
}
