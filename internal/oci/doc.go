// Package oci defines the types of the OCI distribution specification: names, tags, digests,
// manifests and errors. It does no I/O, and nearly every other package imports it.
//
//	name.go        repository names, tags and references
//	host.go        the host of a registry as a part of a repository name
//	attachment.go  tags that attach signatures to an image
//	tag_order.go   the order of tags that contain numbers
//	byte_range.go  ranges of a blob, and which of them a request will read
//	pattern.go     repository and tag patterns
//	selector.go    which repositories and tags a rule selects
//	digest.go      digests
//	manifest.go    parsing and validating manifests and indexes
//	walk.go        traversal of an image: its manifests, platforms and blobs
//	walk_ahead.go  the same for a registry, with many manifests under way
//	check.go       which parts of an image are present
//	platform.go    platform names and matching
//	error.go       errors with the specification's codes
//	room.go        lets a write wait for disk space
//	blocked.go     the refusal of a blocked image
//	delta.go       what the public port, the mirror and the mesh share for delta transfers
//	request.go     request IDs, loop detection between meshes, and upload sessions
//	read*.go       what the reader of a blob wants
//
// Client input is validated once, on arrival, and is trusted afterwards. CheckName, CheckTag,
// ParseDigest, ParseReference and ParseManifest accept exactly what the specification allows, so
// a repository name or digest is safe to use as a database key or file name.
//
// An Error carries one of the specification's error codes. The same values pass between
// packages, between nodes (EncodeError, DecodeError) and to clients. Only package api maps them
// to HTTP statuses.
package oci
