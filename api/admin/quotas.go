package admin

import "strings"

// Quota limits the size of the repositories that match one of its patterns. It counts what Space.Bytes
// counts, but a blob that several of them have only once. It is the request of PUT /flotilla/v1/quotas.
type Quota struct {
	Repositories []string `json:"repositories"` // patterns, which identify the quota
	Bytes        int64    `json:"bytes"`
}

// Name returns the patterns, separated by commas.
func (q Quota) Name() string { return strings.Join(q.Repositories, ",") }

// QuotaEntry is a Quota in a configuration document.
type QuotaEntry struct {
	Repositories []string `yaml:"repositories,flow"`
	Bytes        string   `yaml:"bytes"` // a size such as 500GiB
}

// QuotaUsage is a quota, and what its repositories hold.
type QuotaUsage struct {
	Quota
	UsedBytes int64 `json:"usedBytes"`
	// UntaggedBytes is the sum of the repositories' Space.UntaggedBytes, and at most UsedBytes. Deleting the
	// untagged images frees less if other repositories of the quota share their layers.
	UntaggedBytes int64 `json:"untaggedBytes"`
	// EarlierReleases is the sum over the repositories, with at most UsedBytes.
	EarlierReleases EarlierReleases `json:"earlierReleases,omitzero"`
	// CoversMirrors reports that the patterns can match mirrored repositories, whose cached layers do not count.
	CoversMirrors bool `json:"coversMirrors,omitempty"`
}

// DescribeMirroredQuota returns the note for a quota that has QuotaUsage.CoversMirrors.
func DescribeMirroredQuota(q Quota) string {
	return q.Name() + " covers mirrored repositories: their cached layers do not count, only manifests and what syncs and pins keep"
}

// Percent returns the used share of the quota, rounded down. It can exceed 100.
func (u QuotaUsage) Percent() int64 {
	return int64(float64(u.UsedBytes) * 100 / float64(max(u.Bytes, 1)))
}

// QuotaList is the response of GET /flotilla/v1/quotas.
type QuotaList struct {
	Quotas []QuotaUsage `json:"quotas"` // sorted by name
}

// QuotaChange is the response to setting or removing a quota.
type QuotaChange struct {
	Everywhere bool     `json:"everywhere"` // every live node has applied the change
	Warnings   []string `json:"warnings,omitempty"`
}
