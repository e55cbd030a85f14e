package e2e

import "testing"

// TestUserChangesOwnPassword: the saved login follows the change, and the old password ends.
func TestUserChangesOwnPassword(t *testing.T) {
	t.Parallel()
	r := newRegistry(t)
	r.ok("user add root --admin --password-stdin --secret-file " + r.secret)
	r.ok("user add ann@example.org --password-stdin --secret-file " + r.secret)
	r.ok("login --user ann@example.org --password-stdin " + r.addr)
	r.fails("8 to 72", "short", "user", "passwd", "--password-stdin")
	r.says([]string{"the password of ann@example.org was changed"}, "another password", "user", "passwd", "--password-stdin", "--secret-file", r.secret)
	r.no("access check ann@example.org pull app", "no rule matches")
	r.no("login --user ann@example.org --password-stdin "+r.addr, "wrong name or password")
}
