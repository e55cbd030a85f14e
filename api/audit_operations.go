package api

import (
	"cmp"
	"net/http"
	"regexp"
	"strings"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/internal/audit"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These operations are not part of the admin API.
const (
	applyFileOperation = "applyFile"
	ssoLoginOperation  = "finishSSOLogin"
)

// machineReportRoute is the route that the agent of every machine calls twice a minute.
const machineReportRoute = "POST /flotilla/v1/machines"

var variablePattern = regexp.MustCompile(`:[^}]+`)

// formatRoute returns the method and the path template of r as the OpenAPI description spells them. The path is
// empty for a route that has no template.
func formatRoute(r *http.Request) string {
	var path string
	if route := mux.CurrentRoute(r); route != nil {
		path, _ = route.GetPathTemplate()
	}
	return methodOrGet(r) + " " + variablePattern.ReplaceAllString(path, "")
}

// methodOrGet returns the method of r, with GET for HEAD.
func methodOrGet(r *http.Request) string {
	if r.Method == http.MethodHead {
		return http.MethodGet
	}
	return r.Method
}

// findOperation returns the operation of r: that of the OpenAPI description, or else one that has only a name.
// routeName is the route's name in the route table.
func (s *server) findOperation(r *http.Request, routeName string) openapi.Operation {
	route := formatRoute(r)
	if op, ok := s.operations[route]; ok {
		return op
	}
	if form := requestStateFrom(r).form; form != "" {
		return openapi.Operation{ID: nameFormOperation(form), IsManagement: true}
	}
	if routeName == pageRoute {
		return openapi.Operation{ID: namePageOperation(route)}
	}
	return openapi.Operation{ID: nameRegistryOperation(methodOrGet(r) + " " + routeName)}
}

// nameFormOperation returns the name of a form of pageWithForms. A form that does what an operation of the admin API
// does has that operation's ID, so that one filter finds both. Any other, such as issue-password, becomes issuePassword.
func nameFormOperation(form string) string {
	switch form {
	case "add-robot":
		return "addAccount"
	case "remove":
		return "removeAccount"
	case "rotate":
		return "rotateAccountSecret"
	case "revoke-old":
		return "endOldSecrets"
	case "password":
		return "changeOwnPassword"
	case "save-rule", "remove-rule", "move-rule-up":
		return "setTeamRules"
	}
	words := strings.Split(form, "-")
	for i, word := range words[1:] {
		words[i+1] = strings.ToUpper(word[:1]) + word[1:]
	}
	return strings.Join(words, "")
}

func namePageOperation(route string) string {
	switch route {
	case "POST " + loginPath:
		return "logIn"
	case "POST /logout":
		return "logOut"
	case "GET " + auth.SSOPath:
		return "beginSSOLogin"
	case "GET " + auth.SSOCallbackPath:
		return ssoLoginOperation
	case "GET /download":
		return "getImageFile"
	case "GET " + auditPagePath:
		return "listAuditEntries"
	case "POST /tags/delete":
		return "deleteReference"
	case "POST " + rollbackFormPath:
		return "rollBackRelease"
	case "POST /tags/set":
		return "setTags"
	case "POST /tags/promote":
		return "promoteImage"
	case "POST /undelete":
		return "undelete"
	case "POST /fetch":
		return "prefetchImage"
	}
	if strings.HasPrefix(route, http.MethodGet) {
		return "viewPage"
	}
	return "submitForm" // refused before its name was read
}

// nameRegistryOperation returns the name of a request outside the admin API, by its method and the name of its route.
func nameRegistryOperation(route string) string {
	return cmp.Or(map[string]string{
		"GET manifest": "getManifest", "PUT manifest": "putManifest", "DELETE manifest": "deleteManifest",
		"GET blob": "getBlob", "DELETE blob": "deleteBlob", "POST uploads": "startUpload",
		"GET upload": "getUpload", "PATCH upload": "appendUpload", "PUT upload": "finishUpload", "DELETE upload": "cancelUpload",
		"GET tags": "listTags", "GET referrers": "listReferrers", "GET catalog": "listRepositories", "GET extensions": "listExtensions",
		"GET base": "checkVersion", "GET token": "issueToken", "POST token": "issueToken", "GET status": "getStatus", "GET metrics": "getMetrics",
	}[route], route)
}

// isExport reports whether op hands out data about the whole mesh, so that the audit log has it even if it is a GET.
func isExport(op openapi.Operation) bool {
	return op.IsDownload || op.ID == "getInventory" || op.ID == "listAuditEntries"
}

// isKeptWithoutDiff reports whether the audit trail has op although it changes no setting. It never has a GET.
func isKeptWithoutDiff(op openapi.Operation) bool {
	switch op.ID {
	case "restoreBackup", "importBundle", "collectGarbage", "confirmRetention", "removeMember", "drainMember", "cancelDrain":
		return true
	}
	return op.IsDownload
}

// maxParameterLen limits the value of a parameter in an audit entry, in bytes.
const maxParameterLen = 1024

var secretParameterName = regexp.MustCompile(`(?i)secret|password|token|credential`)

// listParameters returns the variables in the path of r, and those parameters in its query that op declares. A switch is
// listed only if it is on. Undeclared parameters have no effect, and may be secrets that were sent by mistake.
func listParameters(r *http.Request, op openapi.Operation) map[string]string {
	listed := map[string]string{}
	query := r.URL.Query()
	add := func(name, value string) {
		if secretParameterName.MatchString(name) {
			value = audit.Hidden
		}
		listed[name] = admin.Truncate(audit.RedactURLs(value), maxParameterLen)
	}
	for name, value := range mux.Vars(r) {
		if name != "name" && name != "reference" && name != "digest" && name != "id" { // the log has fields for these
			add(name, value)
		}
	}
	for _, name := range op.Params {
		if query.Has(name) {
			add(name, strings.Join(query[name], ", "))
		}
	}
	for _, name := range op.Switches {
		if isSwitchOn(r, name) {
			listed[name] = "true"
		}
	}
	if oci.IsDryRun(r.Context()) {
		listed["dry-run"] = "true"
	}
	return listed
}
