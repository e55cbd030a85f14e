package quota

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

const (
	maxQuotas   = 256 // each is matched against the repository of every push
	maxPatterns = 16  // of one quota
	maxBytes    = 1 << 60
)

func (s *Service) table() settings.Table[admin.Quota] {
	return settings.Table[admin.Quota]{Prefix: "quota/", Noun: "quotas", Max: maxQuotas, Log: s.cfg.Log}
}

func rowID(q admin.Quota) string { return digest.FromString(q.Name()).Encoded()[:32] }

// sortPatterns returns the patterns in the order that identifies their quota.
func sortPatterns(patterns []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(patterns)))
}

// compileQuota validates spec and parses its repository patterns.
func compileQuota(spec admin.Quota) (*quota, error) {
	q := &quota{Quota: admin.Quota{Repositories: sortPatterns(spec.Repositories), Bytes: spec.Bytes}}
	if n := len(q.Repositories); n == 0 || n > maxPatterns {
		return nil, oci.ErrUnsupported.Because("a quota needs 1 to %d repository patterns, not %d", maxPatterns, n)
	}
	if q.Bytes < 1 || q.Bytes > maxBytes {
		return nil, oci.ErrUnsupported.Because("a quota must be between 1 byte and 1024PiB; for no limit, remove it")
	}
	var err error
	if q.selector, err = oci.NewSelector(q.Repositories, nil); err != nil {
		return nil, oci.ErrUnsupported.Because("%v", err)
	}
	return q, nil
}

func (s *Service) parseEntry(entry admin.QuotaEntry) (*quota, error) {
	bytes, err := s.cfg.ParseSize(entry.Bytes)
	if err != nil {
		return nil, oci.ErrUnsupported.Because("bytes must be a size such as 500GiB, not %.40q", entry.Bytes)
	}
	return compileQuota(admin.Quota{Repositories: entry.Repositories, Bytes: bytes})
}

// resolveEntry is parseEntry for a quota that is being written.
func (s *Service) resolveEntry(plan *settings.Plan, entry admin.QuotaEntry) (*quota, error) {
	resolve, err := upstreams.PatternResolver(plan)
	if err != nil {
		return nil, err
	}
	stored, err := s.loadQuotas(plan)
	if err != nil {
		return nil, err
	}
	entry.Repositories = resolve.ResolveRule(plan, entry.Repositories, hasQuota(stored, sortPatterns(entry.Repositories)))
	return s.parseEntry(entry)
}

func hasQuota(all []*quota, sortedPatterns []string) bool {
	name := admin.Quota{Repositories: sortedPatterns}.Name()
	return slices.ContainsFunc(all, func(q *quota) bool { return q.Name() == name })
}

// toEntry converts q to a QuotaEntry, with the size in the largest unit that keeps it exact.
func toEntry(q admin.Quota) admin.QuotaEntry {
	n, unit := q.Bytes, ""
	for _, larger := range []string{"KiB", "MiB", "GiB", "TiB", "PiB"} {
		if n%1024 != 0 {
			break
		}
		n = n / 1024
		unit = larger
	}
	return admin.QuotaEntry{Repositories: q.Repositories, Bytes: strconv.FormatInt(n, 10) + unit}
}

// Check returns the mistakes in a quota.
func Check(spec admin.Quota) error {
	_, err := compileQuota(spec)
	return err
}

// CheckEntry returns the mistakes in a quota of a configuration document.
func (s *Service) CheckEntry(entry admin.QuotaEntry) error {
	_, err := s.parseEntry(entry)
	return err
}

// Section returns the quotas as a section of the configuration document.
func (s *Service) Section() settings.Section { return settings.ListSection("quotas", kind{s}) }

// SetQuota implements api.Quotas. It warns if the quota is exceeded already, or limits nothing yet.
func (s *Service) SetQuota(ctx context.Context, actor string, spec admin.Quota) (admin.QuotaChange, error) {
	q, err := compileQuota(spec)
	if err != nil {
		return admin.QuotaChange{}, err
	}
	given := toEntry(q.Quota)
	result, err := settings.Update(ctx, s.cfg.Settings, actor, func(plan *settings.Plan) (err error) {
		if q, err = s.resolveEntry(plan, given); err != nil {
			return err
		}
		resolve, err := upstreams.PatternResolver(plan)
		if err != nil {
			return err
		}
		resolve.WarnIfUnmatched(plan, q.Repositories...)
		return kind{s}.Put(ctx, plan, toEntry(q.Quota))
	})
	if err != nil {
		return admin.QuotaChange{}, err
	}
	all, _ := s.currentQuotas() // the quota is set, so a failure only omits the warning
	for _, stored := range all {
		if stored.Name() != q.Name() {
			continue
		}
		if used, err := stored.meter.Bytes(ctx); err == nil && used >= stored.Bytes {
			result.Warnings = append(result.Warnings, fmt.Sprintf("%s uses %s already: new images are refused, and nothing is deleted", q.Name(), admin.FormatSize(used)))
		}
	}
	return admin.QuotaChange(result), nil
}

// RemoveQuota implements api.Quotas.
func (s *Service) RemoveQuota(ctx context.Context, actor string, patterns []string) (admin.QuotaChange, error) {
	result, err := settings.Delete(ctx, s.cfg.Settings, actor, kind{s}, admin.QuotaEntry{Repositories: patterns})
	return admin.QuotaChange(result), err
}

// kind validates and stages quotas. It implements settings.Kind.
type kind struct{ s *Service }

// List implements settings.Kind.
func (k kind) List(plan *settings.Plan) (entries []admin.QuotaEntry, err error) {
	all, err := k.s.loadQuotas(plan)
	for _, q := range all {
		entries = append(entries, toEntry(q.Quota))
	}
	return entries, err
}

// Normalize implements settings.Kind.
func (k kind) Normalize(plan *settings.Plan, entry admin.QuotaEntry) (admin.QuotaEntry, error) {
	q, err := k.s.resolveEntry(plan, entry)
	if err != nil {
		return entry, err
	}
	return toEntry(q.Quota), nil
}

// Describe implements settings.Kind.
func (kind) Describe(entry admin.QuotaEntry) (id, line string) {
	id = admin.Quota{Repositories: entry.Repositories}.Name()
	return id, "quota: " + id + " " + entry.Bytes
}

// Put implements settings.Kind.
func (k kind) Put(_ context.Context, plan *settings.Plan, entry admin.QuotaEntry) error {
	q, err := k.s.parseEntry(entry)
	if err != nil {
		return err
	}
	if upstreams.MayMatchMirrored(plan, q.Repositories) {
		plan.Warnf("%s", admin.DescribeMirroredQuota(q.Quota))
	}
	return k.s.table().Put(plan, rowID(q.Quota), q.Quota)
}

// Delete implements settings.Kind. It accepts the patterns as they are stored, or as they were typed.
func (k kind) Delete(_ context.Context, plan *settings.Plan, entry admin.QuotaEntry) error {
	wanted := admin.Quota{Repositories: sortPatterns(entry.Repositories)}
	all, err := k.s.loadQuotas(plan)
	if err != nil {
		return err
	}
	if !hasQuota(all, wanted.Repositories) {
		resolve, err := upstreams.PatternResolver(plan)
		if err != nil {
			return err
		}
		wanted.Repositories = sortPatterns(resolve.ResolveRule(plan, wanted.Repositories, false))
	}
	if !hasQuota(all, wanted.Repositories) {
		return oci.ErrNotFound.Because("there is no quota for %.400q; flotilla quota list shows the quotas", wanted.Name())
	}
	return k.s.table().Delete(plan, rowID(wanted))
}
