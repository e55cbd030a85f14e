package node

import (
	"context"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/survival"
)

func (n *Node) collectQuorumMetrics(out scrape) {
	out.count("raft_elections_total", "Raft elections that this node has won. The sum over all nodes is that of the mesh.", float64(n.catalog.Status().Elections))
	if cluster := n.catalog.Cluster(); cluster.SurviveZone {
		s := admin.Status{Cluster: admin.ClusterStatus{Survive: survivalGoal(cluster)}, Members: n.buildMemberStatuses(n.catalog.Status(), meshSnapshot{})}
		s.Votes = health.SummarizeVoters(s.Members)
		out.gauge("survival_goal_met", "0 while this node sees that new pushes would not survive the loss of a zone, otherwise 1. Only with the setting survive zone.", boolToFloat(len(survival.GoalWarnings(s)) == 0))
	}
}

func (n *Node) collectBackupMetrics(out scrape) {
	if at := n.archiver.LastTime(); at != 0 {
		out.gauge("backup_last_timestamp_seconds", "Unix time of the last complete backup with blobs that a command confirmed to this node as stored, or else of the first one without. The highest value of all nodes is that of the mesh.", float64(at))
	}
}

func (n *Node) collectPinMetrics(out scrape) {
	if pins, isKnown := n.prefetch.IncompletePins(context.Background()); isKnown {
		out.gauge("pins_incomplete", "Pins that match no image, lack images of their upstream, or have too few nodes in their zone. Every node knows all of them. Blobs that are in transit to a zone are in flotilla_blobs_unkept.", float64(len(pins)))
	}
}

func (n *Node) collectApplyMetrics(out scrape) {
	if status := n.applier.Status(); n.applier != nil {
		out.gauge("apply_failing", "1 while this node cannot read or fully apply the file of --apply.", boolToFloat(status.Failure != ""))
		out.gauge("apply_differs", "1 while the mesh's configuration differs from this node's file of --apply, because of a command or a later file on another node.", boolToFloat(status.Difference != ""))
	}
}

func (n *Node) collectAuditMetrics(out scrape) {
	if n.audit != nil {
		out.gauge("audit_log_failing", "1 while this node cannot write its audit log.", boolToFloat(n.audit.IsFailing()))
	}
	if stats, err := n.catalog.AuditStats(); err == nil {
		out.gauge("audit_trail_entries", "Entries of the mesh's audit trail. Administrators can have 10,000, and so can all other accounts together.", float64(stats.Entries))
		out.gauge("audit_trail_bytes", "Size of the mesh's audit trail. Administrators can have 32 MiB, and so can all other accounts together.", float64(stats.Bytes))
		out.count("audit_trail_dropped_total", "Entries that the mesh's audit trail has dropped to make room.", float64(stats.Dropped))
		out.count("audit_trail_failures_total", "Operations such as backups that this node could not add to the audit trail, for example without a quorum.", float64(stats.Failures))
	}
}

func (n *Node) collectAuthMetrics(out scrape) {
	if teams, robots := n.auth.CountTeams(); teams > 0 {
		out.gauge("teams", "Teams of the mesh, of which there can be 500. Absent without teams.", float64(teams))
		out.gauge("team_robots", "Robots of all teams together, of which there can be 4,000. Absent without teams.", float64(robots))
	}
	for result, count := range n.auth.TokenServerVerifications() {
		out.count("token_server_verifications_total", "Tokens of the external token server that this node verified: accepted, malformed, with a wrong signature or an unknown key, with wrong claims of issuer or audience, or outside their time.", float64(count), label{"result", result})
	}
	out.gauge("trust_issuers_failing", "Trusted issuers whose keys the leader cannot fetch or refresh.", float64(len(n.auth.IssuerWarnings())))
	refused := n.auth.Refusals()
	for reason, count := range map[string]uint64{"password": refused.Password, "account": refused.Account, "limit": refused.Limit, "token": refused.Token} {
		out.count("auth_refused_total", "Logins with a name and password that this node refused: wrong name or password, an account that has expired, a workload's token that is not accepted, or too many attempts.", float64(count), label{"reason", reason})
	}
	sso := n.auth.SSOStats()
	out.gauge("auth_sso_accounts", "Accounts that logins through the identity provider have created in the mesh, including expired ones.", float64(sso.Accounts))
	for result, count := range map[string]uint64{"accepted": sso.Accepted, "refused": sso.Refused, "failed": sso.Failed} {
		out.count("auth_sso_logins_total", "Logins through the identity provider at this node: accepted, refused, or failed because the provider or the mesh did not work.", float64(count), label{"result", result})
	}
}
