// Package api serves the public port. It alone knows the HTTP status codes and
// headers of the distribution specification, and it keeps no state. Names come
// from the metadata (package metadata). Bytes go through two small interfaces,
// Blobs and Uploads, which a single disk and the whole mesh both implement.
//
// A request passes these files in this order:
//
//	api.go        the server, its configuration and the interfaces that it needs
//	routes.go     the table of routes, and the wrapper for request ids, logs and errors
//	response.go   deadlines that are extended while bytes move, and counting
//	namespace.go  which repository a request means
//	access.go     access control: the wrappers that the table names, over package auth
//	manifests.go, blobs.go, uploads.go, lists.go, health.go, accounts.go, admin.go, pins.go, where.go,
//	images.go, settings.go, upstreams.go, syncs.go
//	              one handler for each route
//	pages.go, imagepages.go, changepages.go, meshpages.go, sessions.go
//	              the pages for browsers, which package web makes
//	placing.go    the order of a push: bytes first, then the name
//	mirror.go     requests for repositories of upstreams
//	immutable.go  protection of immutable tags and their content from deletion
//	client_address.go  the client's address behind a trusted proxy
//	document.go   the configuration document: the access policy, upstreams, syncs and pins
//	location.go   the Location header
//	errors.go     the only place where an error becomes a status
//	audit.go      the audit log
//	compat.go     released names of types that moved to package admin
//
// A handler checks its input with package oci before it reads or writes anything.
// It returns an error instead of writing an error response.
//
// The handlers trust no header that claims to come from another node: nodes have
// a port of their own.
package api
