package bucket

import (
	"context"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/cached"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

const (
	// summaryTTL keeps the load on the members from growing with the number of requests.
	summaryTTL = time.Second
	// hiddenCause replaces an error, which may name a server, a role or a digest.
	hiddenCause = "flotilla bucket status shows why"
)

// Summarize returns a recent Status, which callers share. It is nil if the mesh has no bucket, or ctx has ended.
func (s *Service) Summarize(ctx context.Context) *admin.BucketStatus {
	t := s.current()
	if t == nil {
		return nil
	}
	index := s.cfg.Catalog.Applied()
	summary, _ := t.summary.Get(ctx, index, func() (cached.Entry[*admin.BucketStatus], error) {
		status, err := s.Status(context.WithoutCancel(ctx))
		if err != nil {
			status.Faults = []admin.BucketFault{{Members: []string{"this node"}, Reason: err.Error()}}
			status.Problems = DescribeFaults(status)
		}
		return cached.Entry[*admin.BucketStatus]{Value: &status, Index: index, Expiry: time.Now().Add(summaryTTL)}, nil
	})
	return summary
}

func hideCauses(status admin.BucketStatus) admin.BucketStatus {
	var members []string
	for _, fault := range status.Faults {
		members = append(members, fault.Members...)
	}
	slices.Sort(members)
	if len(members) > 0 {
		status.Faults = []admin.BucketFault{{Members: members, Reason: hiddenCause}}
	}
	if status.Failure != "" {
		status.Failure = hiddenCause
	}
	status.Rules.Reason = ""
	status.Problems = nil
	return status
}

// Redact returns what every account may know of summary, which may be nil.
func Redact(summary *admin.BucketStatus) *admin.BucketStatus {
	if summary == nil {
		return nil
	}
	public := hideCauses(*summary)
	public.Bucket = admin.Bucket{Zones: summary.Zones, OutlastsZones: summary.OutlastsZones}
	return &public
}

// ListWarningSources returns the sources that judge admin.Status.Bucket.
func ListWarningSources() []health.Source {
	newSource := func(code health.Code, describe func(admin.BucketStatus) []string) health.Source {
		return health.FromStatus(code, func(s admin.Status) []string {
			if s.Bucket == nil {
				return nil
			}
			return describe(hideCauses(*s.Bucket))
		})
	}
	return []health.Source{
		newSource(health.BucketFailing, DescribeFaults),
		newSource(health.BucketSaves, func(status admin.BucketStatus) []string { return DescribeSaveProblems(status, time.Now()) }),
	}
}

// DescribeHealth returns the value of admin.Status.Health while the bucket fails, and otherwise "".
func DescribeHealth(summary *admin.BucketStatus) string {
	if !summary.IsFailing() {
		return ""
	}
	return DescribeFaults(hideCauses(*summary))[0]
}
