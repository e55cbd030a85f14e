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

	"github.com/flotilla-registry/flotilla/api/internal/jsonfields"
	"github.com/flotilla-registry/flotilla/api/openapi"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

const (
	// maxInputWarnings limits the warnings about one request.
	maxInputWarnings = 10
	// maxUnexpectedBodySize is how many bytes are examined of a body that the operation does not take.
	maxUnexpectedBodySize = 4 << 10
)

// inputWarnings names the parameters and fields of a request that have no effect. They are not refused, because
// existing scripts and newer commands send some.
type inputWarnings struct {
	// isEnabled is false for the requests of sites, and outside the admin API.
	isEnabled bool
	// needsHeader means that the field "warnings" of the response holds something other than texts.
	needsHeader bool
	pending     []string
}

func (iw *inputWarnings) add(kind, name string, known []string) {
	if !iw.isEnabled || len(iw.pending) >= maxInputWarnings {
		return
	}

	text := fmt.Sprintf("the unknown %s %+.80q was ignored; this request takes no %[1]ss", kind, name)
	if len(known) > 0 {
		text = fmt.Sprintf("the unknown %s %+.80q was ignored; the %[1]ss are %[3]s", kind, name, strings.Join(known, ", "))
	}
	if !slices.Contains(iw.pending, text) {
		iw.pending = append(iw.pending, text)
	}
}

// moveToBody returns the JSON object body with the pending warnings added to its field "warnings". If the body cannot take
// them, they stay pending for moveToHeader.
func (iw *inputWarnings) moveToBody(body []byte) []byte {
	if len(iw.pending) == 0 || iw.needsHeader {
		return body
	}

	var object map[string]json.RawMessage
	if err := json.Unmarshal(body, &object); err != nil || object == nil {
		return body
	}

	var warnings []string
	if own := object["warnings"]; own != nil && json.Unmarshal(own, &warnings) != nil {
		return body
	}

	// Texts, and values that were just decoded, always encode.
	object["warnings"], _ = json.Marshal(slices.Concat(iw.pending, warnings))
	body, _ = json.Marshal(object)
	iw.pending = nil
	return body
}

func (iw *inputWarnings) moveToHeader(w http.ResponseWriter) {
	for _, text := range iw.pending {
		addWarningHeader(w, text)
	}
	iw.pending = nil
}

// checkDeclaredInput compares a request of the admin API with its row of the OpenAPI table. The fields of an expected
// body are left to unmarshalBody.
func (s *server) checkDeclaredInput(r *http.Request) error {
	if strings.HasPrefix(r.URL.Path, "/v2/") && r.Method == http.MethodDelete && r.ContentLength != 0 {
		return checkUnexpectedBody(r)
	}
	if !strings.HasPrefix(r.URL.Path, "/flotilla/v1/") {
		return nil
	}

	// Sites of later versions send more than this one knows, and warnings would only load their links.
	op, isDeclared := s.operations[formatRoute(r)]
	if !isDeclared || requestStateFrom(r).isOpenToSites || op.ID == "enrolSite" {
		return nil
	}

	warnings := &requestStateFrom(r).inputWarnings
	warnings.isEnabled = true
	warnings.needsHeader = op.ID == "getStatus"
	warnOfUnknownParameters(r, op, warnings)

	if op.HasBody || !mayChange(r) || r.ContentLength == 0 {
		return nil
	}
	return checkUnexpectedBody(r)
}

func warnOfUnknownParameters(r *http.Request, op openapi.Operation, warnings *inputWarnings) {
	known := slices.Concat(op.Params, op.Switches)
	slices.Sort(known)

	query := r.URL.Query()
	for _, name := range slices.Sorted(maps.Keys(query)) {
		// Every operation takes "ns", for the names of mirrored repositories.
		isShared := name == "ns" || (mayChange(r) && isDryRunName(name))
		if !isShared && !slices.Contains(known, name) {
			warnings.add("parameter", name, known)
		}
	}

	if _, err := url.ParseQuery(r.URL.RawQuery); err != nil {
		warnings.pending = append(warnings.pending, "a malformed parameter was ignored; separate parameters with &, and escape % and ; in their values")
	}
}

// checkUnexpectedBody examines the body of an operation that takes none. People send JSON there, or with curl -d a form.
func checkUnexpectedBody(r *http.Request) error {
	body, err := readWeighedBody(r, maxUnexpectedBodySize)
	if err != nil {
		return err
	}

	body = bytes.TrimSpace(body)
	if bytes.HasPrefix(body, []byte("{")) && json.Valid(body) {
		return checkUnknownFields(r, body, reflect.TypeFor[struct{}]())
	}

	// The body may be a form, or JSON that is no object, is malformed or was cut off. It may hold a secret, so it is not quoted.
	if mentionsDryRun(body) {
		return errDryRunInBody
	}
	if warnings := &requestStateFrom(r).inputWarnings; warnings.isEnabled && len(body) > 0 {
		warnings.pending = append(warnings.pending, "the body was ignored; this request takes its parameters in the URL")
	}
	return nil
}

// unmarshalBody decodes the JSON body of r, and warns of the fields that the type of into lacks.
func unmarshalBody[T any](r *http.Request, body []byte, into *T) error {
	if err := json.Unmarshal(body, into); err != nil {
		return oci.ErrUnsupported.Because("the request body is not the JSON that this endpoint expects").Wrap(err)
	}
	return checkUnknownFields(r, body, reflect.TypeFor[T]())
}

// checkUnknownFields warns of the fields of body that t lacks. It refuses one that asks for a dry run, because the
// handler would make the change.
func checkUnknownFields(r *http.Request, body []byte, t reflect.Type) error {
	warnings := &requestStateFrom(r).inputWarnings
	if !warnings.isEnabled && !dryRunText.Match(body) {
		return nil
	}

	for field := range jsonfields.ListUnknown(body, t) {
		if isDryRunField(field.Name, field.Value) {
			return errDryRunInBody
		}
		warnings.add("field", field.Parent+field.Name, field.Known)
	}
	return nil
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
