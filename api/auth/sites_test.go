package auth

import (
	"testing"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// A mirror with such an account would take its upstream for a centre, and ignore a revocation.
func TestNoAccountHasTheUserNameOfSites(t *testing.T) {
	if username, _ := sitelist.Credentials("", ""); isValidLoginName(username) {
		t.Errorf("an account may be named %q", username)
	}
}
