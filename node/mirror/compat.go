package mirror

import (
	"slices"

	"github.com/opencontainers/go-digest"
)

// The mesh calls these methods only through a wrapper that hides AttachDemands and DescribeFetch.

// ExpectedSize returns the size of a blob that this node is downloading, or 0 if that is unknown.
func (m *Mirror) ExpectedSize(d digest.Digest) int64 { return m.DescribeFetch(d).Size }

// PrefersDeltas reports whether the download of d should ask for a delta however fast the link is.
func (m *Mirror) PrefersDeltas(d digest.Digest) bool { return m.DescribeFetch(d).IsMetered }

// IsLinkAlive reports whether d is downloaded for a site list of which any download has lately received bytes.
func (m *Mirror) IsLinkAlive(d digest.Digest) bool { return m.DescribeFetch(d).IsLinkAlive }

// BackgroundPolicy reports whether a pin, a sync or a site list needs all of d, and whether bytes that no client waits
// for may be downloaded now.
func (m *Mirror) BackgroundPolicy(d digest.Digest) (isRequired, isAllowed bool) {
	isRequired = slices.ContainsFunc(m.localFetches.list(d), func(j *fetchJob) bool { return j.interest.IsRequired() })
	return isRequired, !m.DescribeFetch(d).IsBackgroundPaused
}

// AssumesSlowLink reports whether this node downloads d, and no client is in a hurry for it in any repository.
func (m *Mirror) AssumesSlowLink(d digest.Digest) bool {
	jobs := m.localFetches.list(d)
	return len(jobs) > 0 && !slices.ContainsFunc(jobs, func(j *fetchJob) bool { return j.interest.IsHurried() })
}

// SetAwaited records whether a client waits for the body that Fetch returns for d.
func (m *Mirror) SetAwaited(d digest.Digest, isAwaited bool) {
	for _, j := range m.localFetches.list(d) {
		j.interest.SetAwaited(isAwaited)
	}
}
