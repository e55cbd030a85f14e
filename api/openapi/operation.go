package openapi

import (
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// operation is one method of one path.
type operation struct {
	route   string // method and path below basePath, such as "GET /sites/{site}"
	id      string // generated clients name their methods after it, so a released one never changes
	access  access
	summary string
	params  []parameter // in the query and the header; route names those in the path
	// request and response are nil for no body, a rawBody, an anyOf, an orNoContent, or a value of
	// the type whose JSON is the body.
	request  any
	status   int
	response any
}

// rawBody is a body that no Go type describes.
type rawBody struct {
	mediaTypes  []string
	description string
	isOptional  bool // a request may omit it
}

// anyOf is a JSON body whose type depends on the parameters.
type anyOf []any

// orNoContent is a JSON response that may also be 204.
type orNoContent struct{ body any }

type parameter struct {
	name, in, description string
	schema                object
	isRequired            bool
}

func textParam(name, description string) parameter {
	return parameter{name: name, in: "query", description: description, schema: object{"type": "string"}}
}

func numberParam(name, description string) parameter {
	return parameter{name: name, in: "query", description: description, schema: object{"type": "integer", "minimum": 0}}
}

// listParam is a parameter that may be repeated.
func listParam(name, description string) parameter {
	return parameter{name: name, in: "query", description: description, schema: object{"type": "array", "items": object{"type": "string"}}}
}

// switchParam is a boolean parameter.
func switchParam(name, description string) parameter {
	return parameter{name: name, in: "query", description: description, schema: object{"type": "boolean"}}
}

func headerParam(name, description string) parameter {
	return parameter{name: name, in: "header", description: description, schema: object{"type": "string"}}
}

func (p parameter) asRequired() parameter {
	p.isRequired = true
	return p
}

func (p parameter) withValues(values ...string) parameter {
	p.schema = object{"type": "string", "enum": values}
	return p
}

var pathVariable = regexp.MustCompile(`\{(\w+)\}`)

// describe returns the Operation Object of o, and adds the schemas of its bodies to schemas.
func (o operation) describe(tag string, schemas *schemaSet) object {
	success := object{"description": http.StatusText(o.status)}
	responses := object{strconv.Itoa(o.status): success, "default": object{"$ref": "#/components/responses/Error"}}
	response := o.response
	if optional, ok := response.(orNoContent); ok {
		response = optional.body
		responses["204"] = object{"description": "Nothing has changed."}
	}
	if response != nil {
		success["content"] = describeContent(response, schemas)
	}
	described := object{
		"operationId": o.id, "tags": []string{tag}, "summary": o.summary, "description": string(o.access),
		"security": o.access.describeSecurity(), "responses": responses,
	}
	if params := o.describeParameters(); params != nil {
		described["parameters"] = params
	}
	if o.request != nil {
		raw, _ := o.request.(rawBody)
		described["requestBody"] = object{"required": !raw.isOptional, "content": describeContent(o.request, schemas)}
	}
	return described
}

func (o operation) describeParameters() (described []object) {
	var inPath []parameter
	for _, match := range pathVariable.FindAllStringSubmatch(o.route, -1) {
		p := textParam(match[1], "The name of the "+match[1]+".").asRequired()
		p.in = "path"
		inPath = append(inPath, p)
	}
	for _, p := range slices.Concat(inPath, o.params) {
		described = append(described, object{"name": p.name, "in": p.in, "description": p.description, "required": p.isRequired, "schema": p.schema})
	}
	return described
}

func describeContent(body any, schemas *schemaSet) object {
	var schema object
	switch body := body.(type) {
	case rawBody:
		content := object{}
		for _, mediaType := range body.mediaTypes {
			schema := object{"description": body.description}
			if strings.HasSuffix(mediaType, "json") || strings.HasSuffix(mediaType, "yaml") {
				schema["type"] = "object"
			} else {
				schema["type"], schema["format"] = "string", "binary" // code generators rely on this form from OpenAPI 3.0
			}
			content[mediaType] = object{"schema": schema}
		}
		return content
	case anyOf:
		var alternatives []object
		for _, value := range body {
			alternatives = append(alternatives, schemas.describeType(reflect.TypeOf(value)))
		}
		schema = object{"anyOf": alternatives}
	default:
		schema = schemas.describeType(reflect.TypeOf(body))
	}
	return object{"application/json": object{"schema": schema}}
}
