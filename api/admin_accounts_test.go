package api_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestChangeAdministrator(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		const accounts = "/flotilla/v1/accounts"
		n.do(t, "PUT", accounts+"/alice/admin", as(alice), nil).refused(t, 403, "DENIED")
		n.do(t, "PUT", accounts+"/nobody/admin", as(root), nil).want(t, 404, nil)
		if got := n.do(t, "DELETE", accounts+"/root/admin", as(root), nil).want(t, 409, nil); !strings.Contains(got.body, "last administrator") {
			t.Error(got.body)
		}
		for range 2 { // the request is idempotent
			if got := n.do(t, "PUT", accounts+"/alice/admin", as(root), nil).want(t, 200, nil); !strings.Contains(got.body, `"admin":true`) {
				t.Error(got.body)
			}
		}
		n.do(t, "DELETE", accounts+"/root/admin", as(alice), nil).want(t, 200, nil)
		n.do(t, "GET", accounts, as(root), nil).refused(t, 403, "DENIED")
		n.do(t, "GET", "/v2/", as(root), nil).want(t, 200, nil)
	})
}

func TestConcurrentDemotionsLeaveAnAdministrator(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n, _ := guarded(t)
		admins := []string{root, alice}
		for range 10 {
			for _, name := range admins {
				if _, _, err := n.auth.SetAdmin(t.Context(), "test", name, true); err != nil {
					t.Fatal(err)
				}
			}
			var errs [2]error
			var wg sync.WaitGroup
			for i, name := range admins {
				wg.Go(func() { _, _, errs[i] = n.auth.SetAdmin(t.Context(), "test", name, false) })
			}
			wg.Wait()
			if (errs[0] == nil) == (errs[1] == nil) {
				t.Fatalf("exactly one demotion must succeed: %v", errs)
			}
		}
	})
}

func TestOnlyTheFieldAdminMakesAnAdministrator(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		n := newNode(t, withSecret)
		for _, want := range []struct {
			name    string
			isAdmin bool
		}{{"first", false}, {"second", true}} {
			got := n.do(t, "POST", "/flotilla/v1/accounts", secret, fmt.Sprintf(`{"kind":"robot","name":%q,"admin":%t}`, want.name, want.isAdmin)).want(t, 201, nil)
			if strings.Contains(got.body, `"admin":true`) != want.isAdmin {
				t.Error(got.body)
			}
		}
	})
}
