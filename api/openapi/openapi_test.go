package openapi

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// route is one method of a row of the route table.
type route struct {
	handler   string // its source text, with the middleware
	takesRepo bool   // the router reads the parameter repo
}

// readRoutes returns the admin routes by method and path. It reads the source of the route table,
// because only that shows which middleware guards a handler.
func readRoutes(t *testing.T) map[string]route {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "../routes.go", nil, 0)
	if err != nil {
		t.Fatal(err)
	}
	constants := map[string]string{"sitelist.ListPath": sitelist.ListPath, "sitelist.ReportPath": sitelist.ReportPath,
		"sitelist.ManifestsPath": sitelist.ManifestsPath, "sitelist.EnrolPath": sitelist.EnrolPath,
		"sitelist.LogbookPath": sitelist.LogbookPath}
	constants["probePath"] = "/v2/" // part of the registry API
	evaluate := func(e ast.Expr) string {
		text := types.ExprString(e)
		if value, err := strconv.Unquote(text); err == nil {
			return value
		}
		if constants[text] == "" {
			t.Fatalf("the value of %s in the route table is not known", text)
		}
		return constants[text]
	}
	variablePattern := regexp.MustCompile(`:[^}]+`)
	routes := map[string]route{}
	for node := range ast.Preorder(file) {
		table, ok := node.(*ast.CompositeLit)
		if !ok || table.Type == nil || types.ExprString(table.Type) != "[]routeRow" {
			continue
		}
		for _, row := range table.Elts {
			columns := row.(*ast.CompositeLit).Elts
			path, isAdmin := strings.CutPrefix(evaluate(columns[1]), basePath)
			if !isAdmin {
				continue
			}
			path, _, takesRepo := strings.Cut(variablePattern.ReplaceAllString(path, ""), "?")
			for _, entry := range columns[2].(*ast.CompositeLit).Elts {
				pair := entry.(*ast.KeyValueExpr)
				routes[evaluate(pair.Key)+" "+path] = route{types.ExprString(pair.Value), takesRepo}
			}
		}
	}
	return routes
}

func TestOperationsMatchRoutes(t *testing.T) {
	middleware := map[access]string{
		forAdmins:           `require(Admin|FleetAdmin|RestorableRepository)\(`,
		forOperators:        `requireFailoverOperator\(`,
		forAdminsUnlessOpen: `requireAdminUnlessOpen\(`,
		forAuditors:         `require(AdminOrAuditor|FleetAdmin)\(`,
		forTeamAdmins:       `requireManager\(`,
		forOwnAccount:       `requireAccountAfterSync\(`,
		forAccounts:         `(requireAccount\(s\.\w+\)|requireOwnTransfer\()`,
		forAccountsThatPull: `requireAccount\(s\.requireActionOrOperator\(auth\.Pull,`,
		forMachines:         `requireMachineAccount\(`,
		forPullers:          `requireActionOrOperator\(auth\.Pull,`,
		forListers:          `requireActionOrOperator\(auth\.List,`,
		forPushers:          `requireActionOrOperator\(auth\.Push,`,
		forDeleters:         `requireActionOrOperator\(auth\.Delete,`,
		forRightsByBody:     `branchOnOperatorToken\(s\.\w+, s\.authenticateFor\(`,
		forListersOfAny:     `branchOnOperatorToken\(s\.\w+, s\.withOptionalLogin\(`,
		forAnyone:           `withOptionalLogin\(`,
		forSites:            `requireSite\(`,
		forEnrolmentTokens:  `enrolSite$`,

		forAuditorsOrPushers: `(requireAuditorOrPusher\(|requireOperatorOr\(s\.allowForecast,)`,
		forAuditorsOrPullers: `branchOnOperatorToken\(s\.\w+, s\.requirePullOrAudit\(`,
		forWorkloads:         `requireAccountAfterSync\(s\.exchangeToken\)`,
	}
	routes, hasID := readRoutes(t), map[string]bool{}
	for _, group := range listGroups() {
		for _, o := range group.operations {
			r, ok := routes[o.route]
			delete(routes, o.route)
			pattern, isKnown := middleware[o.access]
			switch {
			case !ok:
				t.Errorf("%s is no route, or is described twice", o.route)
			case hasID[o.id]:
				t.Errorf("%s: another operation has the ID %s", o.route, o.id)
			case !isKnown || !regexp.MustCompile(`^s\.`+pattern).MatchString(r.handler):
				t.Errorf("%s is described with %q, but its handler is %s", o.route, o.access, r.handler)
			case r.takesRepo && !slices.ContainsFunc(o.params, func(p parameter) bool { return p.name == "repo" && p.isRequired }):
				t.Errorf("%s does not require the parameter repo", o.route)
			}
			hasID[o.id] = true
		}
	}
	for name := range routes {
		t.Errorf("%s has no row in operations.go", name)
	}
}

func TestPublishedDocumentIsCurrent(t *testing.T) {
	document, err := Document()
	if err != nil {
		t.Fatal(err)
	}
	published, err := os.ReadFile("../../deploy/openapi.json")
	if err != nil {
		t.Fatal(err)
	}
	if string(document) != string(published) {
		t.Error("the description is outdated: go run ./cmd/flotilla schema --openapi > deploy/openapi.json")
	}
}

func TestSchemaFollowsEncodingJSON(t *testing.T) {
	type embedded struct {
		Name  string `json:"name"`
		Flags int    `json:"flags"`
	}
	type tree struct {
		embedded
		Parent  *tree     `json:"parent"`
		Flags   []bool    `json:"flags"`
		Created time.Time `json:"created,omitzero"`
		Hidden  string    `json:"-"`
	}
	s := newSchemaSet()
	s.describeType(reflect.TypeFor[tree]())
	const want = `{"Tree":{"properties":{"created":{"format":"date-time","type":"string"},` +
		`"flags":{"items":{"type":"boolean"},"type":["array","null"]},"name":{"type":"string"},` +
		`"parent":{"anyOf":[{"$ref":"#/components/schemas/Tree"},{"type":"null"}]}},"required":["parent","flags","name"],"type":"object"}}`
	if got, err := json.Marshal(s.schemas); err != nil || s.errs != nil || string(got) != want {
		t.Errorf("%v %v\n got %s\nwant %s", err, s.errs, got, want)
	}
}

func TestSchemaDescribesBytesAsBase64(t *testing.T) {
	if got := newSchemaSet().describeType(reflect.TypeFor[[]byte]()); got["type"] != "string" || got["format"] != "byte" {
		t.Errorf("bytes are described as %v", got)
	}
}

func TestSchemaRefusesWhatItWouldMisstate(t *testing.T) {
	type ErrorEntry struct{}
	for what, value := range map[string]any{
		"a type with its own encoding": json.RawMessage{},
		"a field without a tag":        struct{ Name string }{},
		"a second type of one name":    ErrorEntry{},
	} {
		s := newSchemaSet()
		s.describeType(reflect.TypeFor[errorResponse]())
		s.describeType(reflect.TypeOf(value))
		if s.errs == nil {
			t.Errorf("%s is accepted", what)
		}
	}
}
