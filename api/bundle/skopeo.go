package bundle

import (
	"bytes"
	"errors"
	"fmt"
)

// The transport dir: of skopeo and podman marks the folder of each image with this file.
const (
	skopeoVersionFile     = "version"
	skopeoVersionPrefix   = "Directory Transport Version:"
	maxSkopeoVersionBytes = 100
	maxSkopeoCandidates   = 20 // each may cost a pass over a compressed archive
)

// RefuseSkopeoFolder explains why an archive could not be read, if it has images in skopeo's format dir:. The error
// is an errors.ErrUnsupported that says how to push them. For other archives, and for streams, it returns nil.
func RefuseSkopeoFolder(archive Archive) error {
	lister, canList := archive.(folderLister)
	if !canList {
		return nil
	}
	candidates := lister.findFiles(skopeoVersionFile)
	for _, name := range candidates[:min(len(candidates), maxSkopeoCandidates)] {
		text, _ := ReadFile(archive, name, maxSkopeoVersionBytes) // an unreadable file proves nothing
		if !bytes.HasPrefix(text, []byte(skopeoVersionPrefix)) {
			continue
		}
		command := "skopeo sync --all --src dir --dest docker FOLDER REGISTRY/PREFIX"
		if name == skopeoVersionFile {
			command = "skopeo copy --all dir:FOLDER docker://REGISTRY/REPOSITORY:TAG"
		}
		return fmt.Errorf(`%w: it has skopeo's format "dir"; push the folder with %s`, errors.ErrUnsupported, command)
	}
	return nil
}
