// Package imagearchive pushes the images of archives that other programs have written: OCI layouts,
// and both formats of docker save. Such archives are not signed, so the command reads them, and the
// node sees ordinary pushes.
//
//	images.go       the images of an archive, and which format is read
//	layout.go       OCI layouts, which docker save writes since Docker 25
//	annotations.go  the name and the kind of an entry in a layout
//	cosign.go       the signatures that cosign save does not list
//	legacy.go       the older format of docker save, which has no manifests
//	names.go        the repository and tag that an image gets
//	push.go         uploading the images, with their tags last
//	attachments.go  tags of signatures that the registry already has
package imagearchive
