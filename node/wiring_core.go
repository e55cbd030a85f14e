package node

import (
	"context"
	"net/http"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/survival"
	"github.com/flotilla-registry/flotilla/node/trust"
)

func (n *Node) statusFeature() feature {
	return feature{
		name:              "status",
		runsDuringUpgrade: true,
		jobs: []job{
			{name: "compare clocks", interval: 10 * time.Minute, run: n.measureClockSkew},
			{name: "note members that are up", interval: lastUpInterval, run: n.updateLastUpTimes},
			{name: "ask silent members again", interval: lateReportInterval, run: n.fetchLateReports},
		},
		peerRoutes: func(mux *http.ServeMux) {
			mux.HandleFunc("GET "+selfReportPath, n.serveSelfReport)
		},
		warnings: []health.Source{
			health.FromStatus(health.ClockSkew, clockSkewWarnings).CriticalIf(exceedsTokenLeeway),
			health.FromLines(health.SettingUnknown, n.unknownSettingWarnings),
			health.FromLines(health.CertificateDefect, n.publicChainDefects),
			health.FromStatus(health.MemberSilent, n.silentMemberWarnings),
			health.FromStatus(health.NoQuorum, health.QuorumWarnings),
			health.FromLine(health.CertificateExpiry, func() string { return certExpiryProblem(n.certs.Chain(), time.Now()) }).
				CriticalIf(func(admin.Status) bool { return n.certs.Chain().HasExpired(time.Now()) }),
		},
	}
}

func (n *Node) membershipFeature() feature {
	return feature{
		name:              "membership",
		runsDuringUpgrade: true,
		jobs:              []job{{name: "still a member", interval: time.Minute, run: n.failIfRemoved}},
		peerRoutes: func(mux *http.ServeMux) {
			mux.Handle("/metadata/", n.catalog.PeerHandler())
		},
		metrics: n.collectQuorumMetrics,
		warnings: []health.Source{
			health.FromLines(health.MetadataMismatch, n.catalog.StateMismatches),
			health.FromLines(health.MetadataResync, n.metadataResyncWarnings),
			health.FromLines(health.AddressTaken, n.addressTakeoverWarnings),
			health.FromLine(health.Isolated, n.isolationProblem),
			health.FromLines(health.MemberDuplicate, n.duplicateMemberWarnings),
			health.FromStatus(health.SurvivalGoal, survival.GoalWarnings),
			health.FromStatus(health.Placement, survival.PlacementWarnings),
			health.FromStatus(health.VoterPlacement, health.VoterPlacementWarnings),
			health.FromLines(health.ZoneSpelling, func() []string { return zoneSpellingWarnings(n.catalog.Members()) }),
			health.FromStatus(health.UpgradeUnfinished, n.upgradeWarnings),
			health.FromStatus(health.LevelHeld, levelHoldWarnings),
		},
	}
}

func (n *Node) blobsFeature() feature {
	return feature{
		name: "blobs",
		jobs: []job{
			{name: "reconcile", interval: 10 * time.Minute, trigger: n.blobs.Due, run: n.expireAndReconcile},
			{name: "retry what did not fit", interval: 10 * time.Second, run: func(context.Context) { n.blobs.RetryWithRoom(n.disk.Fits) }},
		},
		peerRoutes: func(mux *http.ServeMux) {
			blobs := n.blobs.PeerHandler()
			mux.Handle("/blobs/", blobs)
			mux.Handle("GET /blobs/", trust.BatchLargeWrites(blobs))
			mux.Handle("/uploads/", n.pushes.Track(n.bucket.LetWritesWait(blobs)))
			mux.HandleFunc("POST "+collectPath, func(http.ResponseWriter, *http.Request) { n.startLocalCollection() })
			mux.HandleFunc("POST "+purgePath, n.servePurge)
		},
		warnings: []health.Source{
			health.FromStatus(health.RepairBlocked, func(s admin.Status) []string {
				return blockedRepairWarnings(s.Copies, metadata.ListAwaitingRemoval(n.catalog.Members(), n.catalog.Cluster(), n.members.Down))
			}),
			health.FromLine(health.DrainWaiting, func() string {
				if self, _ := n.members.Ring().Node(n.id()); !self.Leaves {
					return ""
				}
				return describeDrainWait(n.blobs.Health(), n.nodeNames(), n.disk.Receiving(n.cfg.timing().uploadIdleTimeout))
			}),
		},
	}
}
