package node

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/survival"
)

// operationsCollector exports the metrics about elections, the survival goal, backups,
// --apply, the audit log, teams and logins at scrape time.
type operationsCollector struct{ n *Node }

// Describe implements prometheus.Collector. It describes nothing, because some metrics appear later
// and n.auth is not yet set at registration.
func (w operationsCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (w operationsCollector) Collect(ch chan<- prometheus.Metric) {
	emit := func(kind prometheus.ValueType, name, help string, v float64) {
		ch <- prometheus.MustNewConstMetric(prometheus.NewDesc("flotilla_"+name, help, nil, nil), kind, v)
	}
	emit(prometheus.CounterValue, "raft_elections_total", "Raft elections that this node has won. The sum over all nodes is that of the mesh.", float64(w.n.catalog.Status().Elections))
	if cluster := w.n.catalog.Cluster(); cluster.SurviveZone {
		s := Status{Cluster: ClusterStatus{Survive: survivalGoal(cluster)}, Members: w.n.buildMemberStatuses(w.n.catalog.Status(), meshSnapshot{})}
		s.Votes = health.SummarizeVoters(s.Members)
		emit(prometheus.GaugeValue, "survival_goal_met", "0 while this node sees that new pushes would not survive the loss of a zone, otherwise 1. Only with the setting survive zone.", boolToFloat(len(survival.GoalWarnings(s)) == 0))
	}
	if at := w.n.archiver.LastTime(); at != 0 {
		emit(prometheus.GaugeValue, "backup_last_timestamp_seconds", "Unix time of the last complete backup that was taken through this node. The highest value of all nodes is that of the mesh.", float64(at))
	}
	if pins, isKnown := w.n.prefetch.IncompletePins(context.Background()); isKnown {
		emit(prometheus.GaugeValue, "pins_incomplete", "Pins that match no image, lack images of their upstream, or have too few nodes in their zone. Every node knows all of them. Blobs that are on their way to a zone are in flotilla_blobs_unkept.", float64(len(pins)))
	}
	if status := w.n.applier.Status(); w.n.applier != nil {
		emit(prometheus.GaugeValue, "apply_failing", "1 while this node cannot read or fully apply the file of --apply.", boolToFloat(status.Failure != ""))
		emit(prometheus.GaugeValue, "apply_differs", "1 while the mesh's configuration differs from this node's file of --apply, because of a command or a later file on another node.", boolToFloat(status.Difference != ""))
	}
	if status, isPoller := w.n.site.LocalStatus(); isPoller {
		collectSiteMetrics(ch, status)
	}
	if teams, robots := w.n.auth.CountTeams(); teams > 0 {
		emit(prometheus.GaugeValue, "teams", "Teams of the mesh, of which there can be 500. Absent without teams.", float64(teams))
		emit(prometheus.GaugeValue, "team_robots", "Robots of all teams together, of which there can be 4,000. Absent without teams.", float64(robots))
	}
	collectRetentionMetrics(ch, w.n.retention)
	if w.n.audit != nil {
		emit(prometheus.GaugeValue, "audit_log_failing", "1 while this node cannot write its audit log.", boolToFloat(w.n.audit.isFailing()))
	}
	verifications := prometheus.NewDesc("flotilla_token_server_verifications_total", "Tokens of the external token server that this node verified: accepted, malformed, with a wrong signature or an unknown key, with wrong claims of issuer or audience, or outside their time.", []string{"result"}, nil)
	for result, count := range w.n.auth.TokenServerVerifications() {
		ch <- prometheus.MustNewConstMetric(verifications, prometheus.CounterValue, float64(count), result)
	}
	emit(prometheus.GaugeValue, "trust_issuers_failing", "Trusted issuers whose keys the leader cannot fetch or refresh.", float64(len(w.n.auth.IssuerWarnings())))
	refused := w.n.auth.Refusals()
	desc := prometheus.NewDesc("flotilla_auth_refused_total", "Logins with a name and password that this node refused: wrong name or password, an account that has expired, a workload's token that is not accepted, or too many attempts.", []string{"reason"}, nil)
	for reason, count := range map[string]uint64{"password": refused.Password, "account": refused.Account, "limit": refused.Limit, "token": refused.Token} {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(count), reason)
	}
	sso := w.n.auth.SSOStats()
	emit(prometheus.GaugeValue, "auth_sso_accounts", "Accounts that logins through the identity provider have created in the mesh, including expired ones.", float64(sso.Accounts))
	desc = prometheus.NewDesc("flotilla_auth_sso_logins_total", "Logins through the identity provider at this node: accepted, refused, or failed because the provider or the mesh did not work.", []string{"result"}, nil)
	for result, count := range map[string]uint64{"accepted": sso.Accepted, "refused": sso.Refused, "failed": sso.Failed} {
		ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(count), result)
	}
}
