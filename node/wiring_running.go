package node

import (
	"context"
	"net/http"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/running"
)

// An assessment of the running images asks every member. So those who poll for it get a new one only after so many
// housekeeping intervals: five minutes for the metrics, and one for the reports of a site.
const (
	runningMetricsIntervals = 30
	runningReportIntervals  = 6
)

func (n *Node) runningFeature() feature {
	interval := n.cfg.timing().housekeepingInterval
	return feature{
		name: "running images",
		jobs: []job{
			{name: "store running images", interval: interval, run: n.machines.StoreReports},
			{name: "fetch running images", interval: interval, leaderOnly: true, run: n.machines.FetchManifests},
		},
		peerRoutes: func(mux *http.ServeMux) { mux.HandleFunc("GET "+running.PeerPath, n.machines.ServePeer) },
		metrics:    n.collectRunningMetrics,
		warnings: []health.Source{
			health.FromStatus(health.BlockedRunning, func(s admin.Status) []string {
				return append(running.BlockedWarnings(s), n.fleet.RunningBlockedWarnings()...)
			}),
			health.FromStatus(health.RunningImages, n.machines.ImageWarnings),
			health.FromStatus(health.MachinesBypass, running.BypassWarnings),
			health.FromStatus(health.MachinesUnknown, running.UnknownWarnings),
		},
	}
}

func (n *Node) openMachines() *running.Service {
	return running.New(running.Config{
		ID:       n.id(),
		Zone:     n.cfg.Zone,
		Catalog:  n.catalog,
		Settings: api.Settings(n.catalog),
		Mirror:   n.mirror,
		Client:   n.memberClient,
		Alive:    n.members.Alive,
		IsLeader: n.isLeader,
		Locate: func(ctx context.Context, blobs []digest.Digest) (map[digest.Digest][]string, error) {
			found, err := n.blobs.Where(ctx, blobs)
			for d, ids := range found.Holders {
				if n.bucket.IsReadable(ctx, d) { // it counts as a further copy, but never as the only one
					found.Holders[d] = append(ids, "bucket")
				}
			}
			return found.Holders, err
		},
		ReadManifest:       n.readManifestBlob,
		FindRepository:     n.findRepositoryOfManifest,
		ListManifestsUsing: n.listManifestsUsing,
		CheckUnblocked:     n.blocks.CheckManifest,
		BlocksRevision:     n.blocks.Revision,
		Capacity:           n.estimateCapacity,
		Interval:           n.cfg.timing().housekeepingInterval,
		Day:                n.catalog.LinkAge(),
		Now:                time.Now,
		Log:                n.log,
	})
}

// findRepositoryOfManifest implements running.Config.FindRepository. After a failed read, the manifest counts as unknown.
func (n *Node) findRepositoryOfManifest(d digest.Digest) (found string) {
	_ = n.catalog.ViewTags(func(view *metadata.TagView) error {
		return view.VisitManifestsUsing(d, func(repo string, manifest digest.Digest) (bool, error) {
			if manifest == d {
				found = repo
			}
			return found == "", nil
		})
	})
	return found
}

// listManifestsUsing implements running.Config.ListManifestsUsing. After a failed read, it returns those found so far.
func (n *Node) listManifestsUsing(repo string, blob digest.Digest) (found []digest.Digest) {
	_ = n.catalog.ViewTags(func(view *metadata.TagView) error {
		return view.VisitManifestsUsing(blob, func(other string, manifest digest.Digest) (bool, error) {
			if other == repo {
				found = append(found, manifest)
			}
			return true, nil
		})
	})
	return found
}

// estimateCapacity implements running.Config.Capacity. It assumes that the members' disks are in proportion to their weights.
func (n *Node) estimateCapacity() int64 {
	bytesPerWeight := int64(1 << 30)
	weight := int64(0)
	owners := 0
	for _, m := range n.catalog.Members() {
		if m.Weight == 0 || m.Draining {
			continue
		}
		weight += int64(m.Weight)
		owners++
		if m.ID == n.id() {
			_, total, _ := n.disk.Free() // zero stands for unknown
			bytesPerWeight = int64(total / uint64(m.Weight))
		}
	}
	copies := min(max(n.catalog.Cluster().Replicas, 2), owners)
	return bytesPerWeight * weight / int64(max(copies, 1))
}

// addRunningToReport implements edge.SiteConfig.AddRunning.
func (n *Node) addRunningToReport(report *sitelist.Report) {
	if list, isKnown := n.machines.PeekList(runningReportIntervals * n.cfg.timing().housekeepingInterval); isKnown {
		report.Running = list.Summary
		report.RunningProblems = running.DescribeProblems(list, sitelist.MaxRunningProblems)
	}
}

func (n *Node) collectRunningMetrics(out scrape) {
	reports, images := n.machines.CountRefusals()
	out.count("machine_reports_refused_total", "Reports of machines that this node refused because they were invalid or exceeded a limit.", float64(reports))
	out.count("running_images_refused_total", "Reported images that this node could not add, because the mesh keeps the most running images already.", float64(images))
	if !n.isLeader() {
		return
	}
	list, isKnown := n.machines.PeekList(runningMetricsIntervals * n.cfg.timing().housekeepingInterval)
	if s := list.Summary; isKnown {
		out.gauge("running_images", "Images that the machines of Kubernetes clusters run. Only the leader exports it.", float64(s.Images))
		out.gauge("running_images_held", "Running images that can start on another machine without any upstream. Only the leader exports it.", float64(s.Held))
		out.gauge("running_images_blocked", "Running images that are blocked. Only the leader exports it.", float64(s.Blocked))
		out.gauge("machines", "Machines that report to the mesh, or should. Only the leader exports it.", float64(s.Machines))
		out.gauge("machines_using_mesh", "Machines whose pulls are proven to reach the mesh. Only the leader exports it.", float64(s.UsingMesh))
		out.gauge("machines_bypassing_mesh", "Machines whose pulls are known not to reach the mesh. Only the leader exports it.", float64(s.Bypassing))
	}
}
