package openapi

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
)

const basePath = "/flotilla/v1"

const introduction = `The API that the flotilla commands use. Every node serves it on its public port, beside the registry API under /v2/.

Later versions add fields, so a client must ignore those that it does not know. A node of an earlier version omits newer fields, even required ones. Every GET also answers HEAD.

A change with an unknown parameter or field gets 400, and is not made; the fields that a GET has returned are accepted. A POST of an existing entry keeps the fields that it omits. No request with the parameter dry-run changes anything: an operation without a dry run responds with 400.

A request with the header Flotilla-Progress gets long responses in another format, which the manual describes in docs/reference/api.md.`

const errorStatuses = `400: the request is invalid. 401: log in. 403: the client may not do this. 404: it does not exist. ` +
	`409, 412: the request conflicts with the current state. 413, 414: a manifest is too large, or there are too many tags. ` +
	`429, 503: try again after Retry-After. 500: see the node's log. 507: the node's disk is full.`

// errorResponse is the body of every error. The distribution specification fixes its form.
type errorResponse struct {
	Errors []errorEntry `json:"errors"`
}

type errorEntry struct {
	Code    string `json:"code"`
	Message string `json:"message"`
	Detail  any    `json:"detail,omitempty"`
}

// Document returns the description of the admin API as JSON.
func Document() ([]byte, error) {
	schemas := newSchemaSet()
	paths := map[string]object{}
	var tags []object
	for _, group := range listGroups() {
		tags = append(tags, object{"name": group.tag, "description": group.description})
		for _, o := range group.operations {
			method, path, _ := strings.Cut(o.route, " ")
			path = basePath + path
			if paths[path] == nil {
				paths[path] = object{}
			}
			paths[path][strings.ToLower(method)] = o.describe(group.tag, schemas)
		}
	}
	responses := object{"Error": describeErrorResponse(schemas)}
	if err := errors.Join(schemas.errs...); err != nil {
		return nil, fmt.Errorf("describe the admin API: %w", err)
	}
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	enc.SetIndent("", "  ")
	err := enc.Encode(struct { // a struct keeps the order in which people read
		OpenAPI    string            `json:"openapi"`
		Info       object            `json:"info"`
		Servers    []object          `json:"servers"`
		Tags       []object          `json:"tags"`
		Paths      map[string]object `json:"paths"`
		Components object            `json:"components"`
	}{
		OpenAPI: "3.1.0",
		Info:    object{"title": "flotilla admin API", "version": "1", "description": introduction, "license": object{"name": "Apache 2.0", "identifier": "Apache-2.0"}},
		Servers: []object{{"url": "{scheme}://{host}", "variables": object{
			"scheme": object{"default": "https", "enum": []string{"https", "http"}},
			"host":   object{"default": "localhost:5000", "description": "Any node, or a load balancer in front of the mesh."},
		}}},
		Tags:       tags,
		Paths:      paths,
		Components: object{"schemas": schemas.schemas, "responses": responses, "securitySchemes": describeSecuritySchemes()},
	})
	return out.Bytes(), err
}

func describeErrorResponse(schemas *schemaSet) object {
	return object{
		"description": errorStatuses,
		"content":     describeContent(errorResponse{}, schemas),
		"headers": object{
			"Retry-After":      object{"description": "Seconds to wait, with 429 and 503.", "schema": object{"type": "integer"}},
			"WWW-Authenticate": object{"description": "How to log in, with 401.", "schema": object{"type": "string"}},
			"X-Request-Id":     object{"description": "Identifies the request in the node's log.", "schema": object{"type": "string"}},
		},
	}
}
