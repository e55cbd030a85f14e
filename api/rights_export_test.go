package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/web"
)

// ListRouteTable returns "METHOD /path" for each operation of the route table, and the path of each page. A page that
// is matched by a function has the path "". Variables have no patterns.
func ListRouteTable() (operations, pages []string, err error) {
	s := &server{Config: Config{Web: func(context.Context) web.Mesh { return web.Mesh{} }}}
	for _, row := range slices.Concat(s.listRegistryRoutes(), s.listAdminRoutes()) {
		path, _, _ := strings.Cut(row.path, "?")
		path = strings.Replace(path, "{26}", "", 1)
		for method := range row.on {
			operations = append(operations, method+" "+variablePattern.ReplaceAllString(path, ""))
		}
	}

	router := mux.NewRouter()
	s.addPageRoutes(router)
	err = router.Walk(func(route *mux.Route, _ *mux.Router, _ []*mux.Route) error {
		path, _ := route.GetPathTemplate()
		pages = append(pages, variablePattern.ReplaceAllString(path, ""))
		return nil
	})
	return operations, pages, err
}

// Admission is what an access check has made of a request.
type Admission struct {
	Err             error // nil if the handler was reached
	Action, Account string
	Recheck         func() error
}

// CheckAccess passes r, for the repository app, through the middleware of that name.
func CheckAccess(cfg Config, middleware string, w http.ResponseWriter, r *http.Request) Admission {
	s := &server{Config: cfg}
	ctx, state := withRequestState(r.Context())
	state.isPage = middleware == "session" || middleware == "page"
	state.isOpenToSites = middleware == "site"
	r = mux.SetURLVars(r.WithContext(ctx), map[string]string{"name": "app"})

	isReached := false
	h := func(http.ResponseWriter, *http.Request) error {
		isReached = true
		return nil
	}
	forSite := func(w http.ResponseWriter, r *http.Request, site string) error {
		if "site:"+site != state.principal.Name() {
			return fmt.Errorf("the handler acts for the site %q, want %s", site, state.principal.Name())
		}
		return h(w, r)
	}
	err := map[string]handler{
		"pull":               s.requireAction(auth.Pull, h),
		"page":               s.requireAction(auth.Pull, h),
		"list":               s.requireAction(auth.List, h),
		"push":               s.requireAction(auth.Push, h),
		"delete":             s.requireAction(auth.Delete, h),
		"rights in the body": s.authenticateFor(auth.Delete, h),
		"optional login":     s.withOptionalLogin(h),
		"login":              s.requireLogin(h),
		"account":            s.requireAccount(h),
		"account after sync": s.requireAccountAfterSync(h),
		"admin":              s.requireAdmin(h),
		"admin unless open":  s.requireAdminUnlessOpen(h),
		"machine":            s.requireMachineAccount(h),
		"session":            s.requireSession(h),
		"site":               s.requireSite(forSite),
		"enrolment":          s.enrolSite,
	}[middleware](w, r)
	if err == nil && !isReached {
		err = errors.New("the middleware has neither refused the request nor passed it on")
	}
	return Admission{err, state.action, state.accountName, func() error { return recheckAuthorization(r) }}
}
