package node

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// collectSpaceMetrics exports the space of the repositories and the usage of the quotas. Every node reports
// the whole mesh. A redacted scrape gets only the totals and the fullest quota.
func (n *Node) collectSpaceMetrics(out scrape) {
	gauge := func(name, help string, v int64, labels prometheus.Labels) {
		out.ch <- prometheus.MustNewConstMetric(prometheus.NewDesc("flotilla_"+name, help, nil, labels), prometheus.GaugeValue, float64(v))
	}
	if sample := n.space.Latest(); sample != nil {
		gauge("space_repositories", "Repositories in the mesh; sampled every 5 minutes.", int64(sample.Repositories), nil)
		gauge("space_bytes", "Bytes of the images of all repositories, with each blob once per repository; sampled every 5 minutes.", sample.Total.Bytes, nil)
		gauge("space_untagged_bytes", "Bytes that only untagged images hold in their repositories; sampled every 5 minutes.", sample.Total.UntaggedBytes, nil)
		gauge("space_untagged_images", "Images without a tag, not counting platforms and attachments; sampled every 5 minutes.", int64(sample.Total.UntaggedImages), nil)
		for i := 0; i < len(sample.Largest) && !out.isRedacted; i++ {
			r := sample.Largest[i]
			labels := prometheus.Labels{"repository": r.Repository}
			gauge("repository_bytes", "Bytes of the images of each of the 20 largest repositories; sampled every 5 minutes.", r.Bytes, labels)
			gauge("repository_untagged_bytes", "Bytes that only untagged images hold in each of the 20 largest repositories; sampled every 5 minutes.", r.UntaggedBytes, labels)
		}
	}
	usage := n.quotas.CountedUsage()
	if out.isRedacted && len(usage) > 0 {
		fullest := slices.MaxFunc(usage, func(a, b admin.QuotaUsage) int { return cmp.Compare(a.Percent(), b.Percent()) })
		fullest.Repositories = []string{redactedSyncName}
		usage = []admin.QuotaUsage{fullest}
	}
	for _, u := range usage {
		labels := prometheus.Labels{"quota": u.Name()}
		gauge("quota_limit_bytes", "Bytes that the repositories of a quota may hold.", u.Bytes, labels)
		gauge("quota_used_bytes", "Bytes that the repositories of a quota hold. Every node knows it of all quotas.", u.UsedBytes, labels)
	}
	refusals := prometheus.NewDesc("flotilla_quota_refusals_total", "Uploads, manifests and promotions that this node refused because of a quota.", nil, nil)
	out.ch <- prometheus.MustNewConstMetric(refusals, prometheus.CounterValue, float64(n.quotas.Refusals()))
}
