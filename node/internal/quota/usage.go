package quota

import (
	"context"
	"fmt"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// warningPercent is the usage from which the status warns.
const warningPercent = 90

// AllQuotas implements api.Quotas.
func (s *Service) AllQuotas(ctx context.Context) ([]admin.QuotaUsage, error) {
	return s.listUsage(ctx, func(*quota) bool { return true })
}

// QuotasOf implements api.Quotas.
func (s *Service) QuotasOf(ctx context.Context, repos []string) ([]admin.QuotaUsage, error) {
	return s.listUsage(ctx, func(q *quota) bool { return slices.ContainsFunc(repos, q.covers) })
}

func (s *Service) listUsage(ctx context.Context, isWanted func(*quota) bool) (list []admin.QuotaUsage, err error) {
	all, err := s.currentQuotas()
	if err != nil {
		return nil, err
	}
	for _, q := range all {
		if !isWanted(q) {
			continue
		}
		usage, err := s.measureUsage(ctx, q)
		if err != nil {
			return nil, err
		}
		list = append(list, usage)
	}
	return list, nil
}

// measureUsage returns the current usage of q. Refusals, commands and web pages all take their figures from
// it.
func (s *Service) measureUsage(ctx context.Context, q *quota) (u admin.QuotaUsage, err error) {
	u.Quota = q.Quota
	u.CoversMirrors = upstreams.MayMatchMirrored(s.cfg.Settings, q.Repositories)
	err = s.cfg.Catalog.EachSpace(ctx, q.scope(), q.covers, func(_ string, space metadata.Space) { u.UntaggedBytes += space.UntaggedBytes })
	if err == nil {
		u.UsedBytes, err = q.meter.Bytes(ctx)
	}
	u.UntaggedBytes = min(u.UntaggedBytes, u.UsedBytes) // the sum has a shared blob once for each repository
	u.EarlierReleases = s.sumEarlierReleases(ctx, q)
	u.EarlierReleases.Bytes = min(u.EarlierReleases.Bytes, u.UsedBytes)
	return u, err
}

// sumEarlierReleases returns the zero value after an error, because an unreadable pin must not hide a quota's refusal.
func (s *Service) sumEarlierReleases(ctx context.Context, q *quota) (none admin.EarlierReleases) {
	if s.cfg.SumEarlierReleases == nil {
		return none
	}
	sum, err := s.cfg.SumEarlierReleases(ctx, q.scope(), q.covers)
	if err != nil {
		s.cfg.Log.Debug("cannot measure the earlier releases of a quota", "quota", q.Name(), "error", err)
		return none
	}
	return sum
}

// CountedUsage returns the usage of the quotas that this node has counted, without UntaggedBytes. It
// never scans, so scrapes and the status stay quick.
func (s *Service) CountedUsage() (list []admin.QuotaUsage) {
	all, _ := s.currentQuotas() // StartMeters logs the error
	for _, q := range all {
		if used, ok := q.meter.Peek(); ok {
			list = append(list, admin.QuotaUsage{Quota: q.Quota, UsedBytes: used})
		}
	}
	return list
}

// Refusals returns how many requests this node has refused because of a quota.
func (s *Service) Refusals() int64 { return s.refusals.Load() }

// Warnings returns the lines for the status. They name no repository, because every account may read them.
func (s *Service) Warnings() []string {
	all, _ := s.currentQuotas() // StartMeters logs the error
	var patterns []string
	for _, q := range all {
		patterns = append(patterns, q.Repositories...)
	}
	return append(s.describeNearlyFull(), upstreams.DescribeUnresolved(s.cfg.Settings, patterns, "quotas", "flotilla quota list")...)
}

// describeNearlyFull returns a line if quotas are nearly or fully used.
func (s *Service) describeNearlyFull() []string {
	var count, highest int64
	for _, u := range s.CountedUsage() {
		if u.Percent() >= warningPercent {
			count, highest = count+1, max(highest, u.Percent())
		}
	}
	const advice = "images that do not fit are refused; see flotilla quota list"
	switch count {
	case 0:
		return nil
	case 1:
		return []string{fmt.Sprintf("a quota is %d %% used: %s", highest, advice)}
	}
	return []string{fmt.Sprintf("%d quotas are at least %d %% used: %s", count, warningPercent, advice)}
}
