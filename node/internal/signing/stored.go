package signing

import (
	"github.com/flotilla-registry/flotilla/api/admin"
)

// placeholderSource is a source that no certificate has. Versions 0.8.0 to 0.10.0 stored it in place of some sources,
// and version 0.7.0 exported it.
const placeholderSource = "flotilla://needs-version-0.8.0"

// storedSigner is a signer as the settings hold it.
type storedSigner struct {
	admin.Signer
	ActualSource *string `json:"actualSource,omitempty"` // only read; set beside placeholderSource
}

func (s storedSigner) decode() admin.Signer {
	spec := s.Signer
	if s.ActualSource != nil {
		spec.Source = *s.ActualSource
	}
	return spec
}
