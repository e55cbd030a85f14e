// Package oci holds the vocabulary of the OCI distribution specification: names,
// tags, digests, manifests and errors. It uses neither network nor disk, and nearly
// every other package imports it.
//
//	name.go      names of repositories, and tags
//	pattern.go   patterns of names
//	digest.go    digests
//	manifest.go  manifests and indexes
//	platform.go  names of platforms
//	walk.go      traversal of an image: its manifests, platforms and blobs
//	error.go     errors with the codes of the specification
//	request.go   the id of a request, and the meshes that it has passed
//
// Client input passes one of its parsers once, on arrival, and is trusted from
// then on. CheckName, CheckTag, ParseDigest, ParseReference and ParseManifest
// accept exactly what the specification allows, so a repository name or a digest
// can be used as a database key or a file name without further checks.
//
// Errors are values with the error codes of the specification, see Error. The same
// values travel between packages, between nodes (EncodeError, DecodeError) and to
// clients. Only package api maps them to HTTP statuses.
package oci
