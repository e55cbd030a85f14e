package oci

// Read is what the reader of one blob wants. The zero value asks for the whole blob, for a client that waits.
type Read struct {
	// Repository is a hint of where to look for the blob's image and its earlier versions. It grants no access.
	Repository string
	// IsRanged is set if the request is for only a part of the blob, even if Partial is nil.
	IsRanged bool
	// Partial has the ranges to fetch first. It is nil if the blob is fetched whole.
	Partial *PartialRead
	// IsPassive leaves the caches as they are: no copy counts as used, and none is added.
	IsPassive bool
	// IsPatient is set for a requester that would rather wait than take more bytes. A download for it takes the smallest
	// delta, as one for a pin does.
	IsPatient bool
	// IsUrgent puts the delta for a patient requester before background work, because a recall or a client waits behind it.
	IsUrgent bool
	// IsRepeated is set if the request has opened the blob before, and so has been counted.
	IsRepeated bool
	// IsArriving is set if a node of the mesh is still fetching the blob from an upstream.
	IsArriving bool
	// WantsPendingNotice asks for ErrDeltaPending, so that the client gets its headers before a slow delta begins.
	WantsPendingNotice bool
}
