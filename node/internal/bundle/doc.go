// Package bundle exports bundles from a mesh, and imports them into another. Package api/bundle has
// their format.
//
// A bundle is a site list with the content that the site lacks. The centre's code for sites computes
// the list, and the site's code for polled lists switches and removes the tags. This package moves the
// content between the two, and decides whom to trust.
//
// An import links each blob as it arrives, so a repeated one needs only the rest. It stores manifests
// without tags, and hands the list to the applier only after the archive has ended properly.
//
//	service.go        the Service, and what it needs from the node
//	keys.go           the mesh's signing key, and the keys that it trusts
//	keys_centre.go    the keys that a site has from its centre
//	export.go         writing a bundle
//	export_selection.go  the patterns and named images of an export
//	export_attachments.go  the attachments of its mirrored images
//	export_manifests.go  the stored manifests, which forecasts read too
//	deltas.go         encoding deltas for an export, and rebuilding their blobs in an import
//	inventory.go      the blobs that an export may omit
//	import.go         the order of an import, and its checks
//	import_store.go   which blobs are needed, room for them, and storing them
//	import_result.go  the result of an import, and of a dry run
package bundle
