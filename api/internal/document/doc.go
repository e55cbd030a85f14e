// Package document assembles the configuration document of a mesh from its sections, and knows its schema.
// Package settings parses, plans and applies a document, and package api serves it.
//
// [New] returns the document of a running mesh. [Check], [CheckForNewMesh] and [Schema] need no mesh.
//
//	document.go      the order of the sections
//	store.go         the metadata as a store for package settings
//	mesh_section.go  the section "settings", as far as it is in the cluster record
//	housekeeping.go  its fields keepDeleted, ignorePullsBy and machineAccounts
//	recall.go        its field keepReleases
//	open.go          its field open
//	schema*.go       the JSON Schema and the checks without a mesh, with one function for each section
//
// A new section needs a function in schema_features.go, and a row in describeDocument.
package document
