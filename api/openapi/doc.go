// Package openapi describes the admin API in OpenAPI 3.1. A table lists the operations, and the
// schemas are derived from the Go types that the handlers encode. Tests compare the table with the
// routes of package api, and the result with deploy/openapi.json.
//
//	operations.go  the table of operations
//	operation.go   a row of that table, and its parameters and bodies
//	access.go      authentication schemes, and who may call an operation
//	lookup.go      the operations by their routes, for the audit log and the checks of requests
//	schema.go      JSON Schemas of Go types
//	document.go    the whole description
//
// The schemas follow encoding/json. Those of package settings follow the configuration document,
// which has other field tags, durations as text, and no unknown fields.
package openapi
