// Package inspect describes what a manifest stands for: its kind, size, platforms and config, the
// command that pulls it, and the signatures and SBOMs that are attached to it. It verifies no
// signature, and checks no access.
//
//	inspector.go    Inspector, and the store that it reads from
//	manifest.go     the fields of a manifest that descriptions use, and reading them
//	summary.go      the size, platforms, kind and signature mark for a row of a list
//	details.go      the whole description of one image
//	blob.go         reading a small blob within limits of size and time
//	config.go       the config of an image, and its cache
//	build_time.go   when an image was built
//	attachments.go  attachments in their three forms
//	kind.go         kinds of artifacts, by their media types
//	pull.go         the pull command of each kind
//	file.go         the files that can be downloaded, and their names
//	text.go         shortening and escaping the texts of an image
//	sort.go         the orders of lists
//
// A summary reads only this node's metadata, and its copy of a config. A description also fetches one
// config, and manifests that are too large for the metadata. It never reads a layer, and never asks an upstream.
package inspect
