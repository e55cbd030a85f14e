package download

import (
	"slices"
	"sync/atomic"

	"github.com/opencontainers/go-digest"
)

// Interest records who has asked one of the mirror's jobs for a blob. The job and the download share it: the job notes
// each request, and the download notes when its readers come and go. The zero value has no requests, and it is safe for
// concurrent use.
type Interest struct {
	isAwaited        atomic.Bool
	isRequired       atomic.Bool
	isRecall         atomic.Bool
	hadPatientClient atomic.Bool
	hadHurriedClient atomic.Bool
}

// NoteClient notes the request of a client, see oci.Read.IsPatient.
func (i *Interest) NoteClient(isPatient bool) {
	if isPatient {
		i.hadPatientClient.Store(true)
	} else {
		i.hadHurriedClient.Store(true)
	}
}

// Require notes that a pin, a sync or a site list needs the whole blob.
func (i *Interest) Require() { i.isRequired.Store(true) }

// IsRequired reports whether the blob must be stored even if the cache is too small for it.
func (i *Interest) IsRequired() bool { return i.isRequired.Load() }

// NoteRecall notes that the replacement of a blocked image needs the blob.
func (i *Interest) NoteRecall() { i.isRecall.Store(true) }

// IsRecall reports whether the blob belongs to the replacement of a blocked image.
func (i *Interest) IsRecall() bool { return i.isRecall.Load() }

// SetAwaited says whether a client waits for the stream from the upstream.
func (i *Interest) SetAwaited(isAwaited bool) { i.isAwaited.Store(isAwaited) }

// IsAwaited reports whether a client waits for the stream, which then keeps no limit for background work.
func (i *Interest) IsAwaited() bool { return i.isAwaited.Load() }

// IsHurried reports whether a client waits that would rather take more bytes than wait for the smallest delta.
// A client that reads through another node counts as hurried, unless all that asked were patient.
func (i *Interest) IsHurried() bool {
	return i.IsAwaited() && (i.hadHurriedClient.Load() || !i.hadPatientClient.Load())
}

// AddImporter registers one as waiting for d until remove is called.
func (svc *Service) AddImporter(d digest.Digest, one *Interest) (remove func()) {
	svc.demands.update(d, func(all *blobDemands) { all.importers = append(slices.Clip(all.importers), one) })
	return func() {
		svc.demands.update(d, func(all *blobDemands) {
			all.importers = slices.DeleteFunc(slices.Clone(all.importers), func(other *Interest) bool { return other == one })
		})
	}
}

// isRequired reports whether an import needs the blob even if the cache is too small for it.
func (s demandSummary) isRequired() bool {
	return slices.ContainsFunc(s.importers, (*Interest).IsRequired)
}

// isRecall reports whether an import needs the blob to replace a blocked image.
func (s demandSummary) isRecall() bool {
	return slices.ContainsFunc(s.importers, (*Interest).IsRecall)
}

// hasOnlyPatientImporters reports whether the blob is being imported, and for no client that is in a hurry.
func (s demandSummary) hasOnlyPatientImporters() bool {
	return len(s.importers) > 0 && !slices.ContainsFunc(s.importers, (*Interest).IsHurried)
}
