// Package autoapply implements serve --apply: it applies a configuration document from a file when a
// mesh is created, and whenever the file or one of its secrets changes.
//
//	applier.go   watches the file, applies it, and holds clients back at a new node; begin here
//	history.go   the versions that the mesh has applied, and the decision whether to apply one
//	sections.go  makes the history part of the document's atomic commit, and defers the mesh's settings
//
// Nodes see a new version at different times, and some may never see it. So a node does not enforce
// its file, and the leader has no special role. A version is applied once, by the first node that
// sees it. The mesh remembers the versions, so that a node that is late does not bring an older one
// back. Changes by commands stay until the next version, and nodes warn of the difference.
//
// An initial document, such as that of flotilla init, is applied only by the node that creates a mesh.
package autoapply
