package signing

import (
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// placeholderSource is a source that version 0.7.0 accepts, and that no certificate has.
const placeholderSource = "flotilla://needs-version-0.8.0"

// storedSigner is a signer as the settings hold it. Version 0.7.0 would ignore SourceRef, and so accept every ref. It would
// skip a signer whose source has no scheme, and so fail to remove it. Such signers get placeholderSource, with which that
// version lists and removes them, but accepts none of their signatures.
type storedSigner struct {
	admin.Signer
	ActualSource *string `json:"actualSource,omitempty"` // nil unless Source was replaced
}

func encodeSigner(spec admin.Signer) storedSigner {
	stored := storedSigner{Signer: spec}
	lacksScheme := spec.Source != "" && !strings.Contains(spec.Source, "://")
	if limitsRef(spec) || lacksScheme {
		stored.Source = placeholderSource
		stored.ActualSource = &spec.Source
	}
	return stored
}

func (s storedSigner) decode() admin.Signer {
	spec := s.Signer
	if s.ActualSource != nil {
		spec.Source = *s.ActualSource
	}
	return spec
}
