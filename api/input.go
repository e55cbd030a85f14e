package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/internal/jsonfields"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/spelling"
)

// maxUnexpectedBodySize is how many bytes are examined of a body that the operation does not take.
const maxUnexpectedBodySize = 4 << 10

// findStrictOperation returns the operation of r if it refuses unknown input. All changes of the admin API do,
// because a misspelt name may be that of a protection.
func (s *server) findStrictOperation(r *http.Request) (op openapi.Operation, isStrict bool) {
	if !mayChange(r) || !strings.HasPrefix(r.URL.Path, "/flotilla/v1/") {
		return op, false
	}

	op, isDeclared := s.operations[formatRoute(r)]
	switch op.ID {
	case "enrolSite", "putSiteReport", "putSiteLogbook", "recordSiteInventory", "reportMachine":
		// Sites and agents of later versions report more than this one knows.
		return op, false
	}
	return op, isDeclared
}

// checkDeclaredInput compares a change with its row of the OpenAPI table. The fields of an expected body are left to
// unmarshalBody.
func (s *server) checkDeclaredInput(r *http.Request) error {
	op, isStrict := s.findStrictOperation(r)
	if !isStrict {
		return nil
	}
	requestStateFrom(r).refusesUnknownFields = true

	if err := checkParameters(r, op); err != nil {
		return err
	}
	if op.HasBody || r.ContentLength == 0 {
		return nil
	}
	return checkBodyIsEmpty(r)
}

func checkParameters(r *http.Request, op openapi.Operation) error {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return refuseInput("a parameter is malformed", "separate parameters with &, and escape % and ; in their values")
	}

	known := slices.Concat(op.Params, op.Switches, []string{dryRunParameter})
	for _, name := range slices.Sorted(maps.Keys(query)) {
		switch {
		case name == "ns": // every operation takes it, for the names of mirrored repositories
		case name == dryRunParameter: // a misspelt value turns it on, which is safe
		case !slices.Contains(known, name):
			return refuseUnknownName("parameter", "", name, known)
		case slices.Contains(op.Switches, name) && slices.ContainsFunc(query[name], isUnknownSwitchValue):
			return refuseInput("the switch "+name+" has an unknown value", "use true or false")
		}
	}
	return nil
}

// checkBodyIsEmpty examines the body of an operation that takes none. People send JSON there, or with curl -d a form.
func checkBodyIsEmpty(r *http.Request) error {
	body, err := readWeighedBody(r, maxUnexpectedBodySize)
	if err != nil {
		return err
	}

	// Some clients send an empty JSON value with every request.
	switch string(bytes.Join(bytes.Fields(body), nil)) {
	case "", "{}", "null":
		if len(body) <= maxUnexpectedBodySize {
			return nil
		}
	}

	// The body may hold a secret, so it is not quoted.
	return refuseInput("this request takes no body", "give its parameters in the URL")
}

func refuseInput(problem, advice string) error {
	return oci.ErrUnsupported.Because("%s, so nothing was changed; %s", problem, advice)
}

// refuseUnknownName returns the error for a parameter or a field. parent is that of jsonfields.Unknown.
func refuseUnknownName(kind, parent, name string, known []string) error {
	problem := fmt.Sprintf("the %s %+.80q is unknown", kind, parent+name)
	if meant := spelling.Closest(name, known); meant != "" {
		return refuseInput(problem, "did you mean "+meant+"?")
	}

	known = slices.Compact(slices.Sorted(slices.Values(known)))
	return refuseInput(problem, "the "+kind+"s are "+strings.Join(known, ", "))
}

// unmarshalBody decodes the JSON body of r. For a change, it refuses the fields that the type of into lacks.
func unmarshalBody[T any](r *http.Request, body []byte, into *T) error {
	if err := json.Unmarshal(body, into); err != nil {
		return oci.ErrUnsupported.Because("the request body is not the JSON that this endpoint expects").Wrap(err)
	}
	if !requestStateFrom(r).refusesUnknownFields {
		return nil
	}

	// A client may read an entry, change it, and send it back with the fields that only responses have.
	response := findReturnedForm(into).matchBody(body)
	for field := range jsonfields.ListUnknown(body, reflect.TypeFor[T]()) {
		isReturned := response != nil && field.Parent == "" && jsonfields.Has(response, field.Name)
		if !isReturned {
			return refuseUnknownName("field", field.Parent, field.Name, field.Known)
		}
	}
	return nil
}

// returnedForm describes the response in which a client reads what it may send in a request.
type returnedForm struct {
	response reflect.Type // nil if there is none
	// proof, if set, is a field without which a body is not taken for that response. It is for responses with fields
	// that a person may expect the request to set, such as the labels of a site.
	proof string
}

func findReturnedForm(request any) returnedForm {
	switch request.(type) {
	case *admin.Upstream:
		return returnedForm{response: reflect.TypeFor[admin.UpstreamStatus]()}
	case *admin.UpstreamEdit:
		return returnedForm{reflect.TypeFor[admin.UpstreamStatus](), "host"}
	case *admin.SyncEdit:
		return returnedForm{response: reflect.TypeFor[admin.Sync]()}
	case *admin.Webhook, *admin.WebhookEdit:
		return returnedForm{reflect.TypeFor[admin.WebhookStatus](), "name"}
	case *admin.Pin:
		return returnedForm{response: reflect.TypeFor[admin.PinStatus]()}
	case *admin.Quota:
		return returnedForm{response: reflect.TypeFor[admin.QuotaUsage]()}
	case *admin.Bucket:
		return returnedForm{response: reflect.TypeFor[admin.BucketStatus]()}
	case *admin.NewBlock:
		return returnedForm{reflect.TypeFor[admin.Block](), "added"}
	case *admin.NewBlockedName:
		return returnedForm{response: reflect.TypeFor[admin.BlockedName]()}
	case *admin.NewAccount:
		return returnedForm{reflect.TypeFor[admin.Account](), "made"}
	case *admin.TeamEntry, *admin.TeamRules:
		return returnedForm{reflect.TypeFor[admin.Team](), "revision"}
	case *admin.NewSite, *admin.SiteEdit:
		return returnedForm{reflect.TypeFor[admin.SiteDetails](), "state"}
	case *admin.NewSiteToken:
		return returnedForm{reflect.TypeFor[admin.SiteToken](), "used"}
	case *admin.SiteTrustEdit:
		return returnedForm{reflect.TypeFor[admin.SiteTrust](), "counts"}
	case *admin.RollbackRequest:
		return returnedForm{reflect.TypeFor[admin.RollbackPlan](), "plan"}
	case *admin.DeletionRequest:
		return returnedForm{reflect.TypeFor[admin.Deletion](), "plan"}
	case *admin.FailoverRequest:
		return returnedForm{reflect.TypeFor[admin.Failover](), "state"}
	}
	return returnedForm{}
}

// matchBody returns the type of the response if body may be one, and otherwise nil.
func (f returnedForm) matchBody(body []byte) reflect.Type {
	if f.proof == "" {
		return f.response
	}

	var fields map[string]json.RawMessage
	if err := json.Unmarshal(body, &fields); err != nil || fields[f.proof] == nil {
		return nil
	}
	return f.response
}

// decodeEntry decodes the body of a POST twice: as a new entry, and as the edit of an existing one, which tells an
// omitted field from an empty one.
func decodeEntry[T any, E admin.Edit[T]](r *http.Request) (entry T, edit E, _ error) {
	body, err := readBodyUpTo(r, maxAdminBodySize)
	if err != nil {
		return entry, edit, err
	}
	if err := unmarshalBody(r, body, &entry); err != nil {
		return entry, edit, err
	}

	err = json.Unmarshal(body, &edit)
	return entry, edit, err
}

func decodeJSONBody[T any](r *http.Request, into *T) error {
	return decodeJSONBodyUpTo(r, maxAdminBodySize, into)
}

func decodeJSONBodyUpTo[T any](r *http.Request, limit int64, into *T) error {
	body, err := readBodyUpTo(r, limit)
	if err != nil {
		return err
	}
	return unmarshalBody(r, body, into)
}

// maxAdminBodySize limits the request bodies of the admin API that are read into memory. The
// configuration document has its own, higher limit.
const maxAdminBodySize = 256 << 10

func readBodyUpTo(r *http.Request, limit int64) ([]byte, error) {
	b, err := readWeighedBody(r, limit)
	switch {
	case err != nil:
		return nil, err
	case int64(len(b)) > limit:
		return nil, oci.ErrUnsupported.Because("the request body is larger than %d KiB", limit>>10)
	}
	return b, recheckAuthorization(r)
}
