// Package apitest completes the configuration of package api for tests. Its fakes stand for a mesh in which no
// feature is set up: their checks pass, and their operations return oci.ErrUnsupported. A test sets the real parts
// that it is about, or embeds a fake and overrides some of its methods.
//
//	config.go      a complete configuration
//	store.go       one disk in the place of a mesh's blobs, uploads and zones
//	mirror.go      a mirror without upstreams
//	features.go    the features that pushes, pulls and pages consult
//	logbooks.go    a centre without logbooks
//	operations.go  the other operations of the admin API
package apitest
