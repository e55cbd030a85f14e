package node

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"time"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/node/internal/health"
	"github.com/flotilla-registry/flotilla/node/internal/sealed"
)

func (n *Node) secretsFeature() feature {
	return feature{
		name:    "secrets",
		jobs:    []job{{name: "close a theft", interval: 30 * time.Second, leaderOnly: true, run: n.closeTheftIfDone}},
		metrics: n.collectSecretMetrics,
		secrets: sealed.OwnKinds(),
		warnings: []health.Source{
			health.FromLines(health.SealedValues, n.secrets.ValueWarnings),
			health.FromLines(health.TLSReload, n.certs.Problems),
		},
	}
}

func (n *Node) openSecrets() *sealed.Service {
	return sealed.New(sealed.Config{
		Sealer:   n.sealer,
		Settings: api.Settings(n.catalog),
		AskMembers: func(ctx context.Context) []sealed.Member {
			return n.listMemberSecrets(n.fetchSelfReports(ctx, n.members.Alive()))
		},
		Sites: n.fleet,
		Now:   time.Now,
	})
}

// resealStoredSecrets encrypts the stored secrets of all features again with this node's first secret, and records
// whether a stolen secret is still in use. It retries until the mesh has a quorum or ctx ends.
func (n *Node) resealStoredSecrets(ctx context.Context) {
	for {
		var err error
		if len(n.trust.SecretIDs()) > 1 {
			err = n.sealer.Reseal(ctx, api.Settings(n.catalog))
		}
		if err == nil {
			err = n.secrets.UpdateExposure(ctx)
		}
		if err == nil {
			n.hasResealed.Store(true)
			return
		}
		n.log.Debug("stored secrets are not sealed with the first secret yet; retrying", "error", err)
		if !backoff.Sleep(ctx, joinRetryInterval) {
			return
		}
	}
}

// isResealDue reports whether resealStoredSecrets has work left.
func (n *Node) isResealDue() bool {
	return !n.hasResealed.Load() && (len(n.trust.SecretIDs()) > 1 || n.secrets.IsTheftOpen())
}

func (n *Node) closeTheftIfDone(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := n.secrets.CloseTheftIfDone(ctx, n.listKnownMemberSecrets()); err != nil {
		n.log.Debug("cannot check whether all stolen secrets are replaced; trying again later", "error", err)
	}
}

// describeOwnSecrets identifies the secrets and the TLS key that this node has loaded.
func (n *Node) describeOwnSecrets() sealed.Member {
	m := sealed.Member{Name: n.cfg.Name, SecretIDs: n.trust.SecretIDs()}
	if c := n.publicCertificate(); c != nil {
		sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
		m.TLSKeyID = hex.EncodeToString(sum[:])
		m.CertificateExpires = c.NotAfter
	}
	return m
}

// listMemberSecrets returns all members, with what their reports say. The IDs are shown to operators.
func (n *Node) listMemberSecrets(reports map[string]selfReport) (members []sealed.Member) {
	for _, m := range n.catalog.Members() {
		member := reports[m.ID].Secrets
		member.Name = m.Name
		member.SecretIDs = nil
		for _, id := range reports[m.ID].Secrets.SecretIDs {
			member.SecretIDs = append(member.SecretIDs, mesh.OneLine(id))
		}
		members = append(members, member)
	}
	return members
}

// secretWarnings is no health.Source, because it needs the reports that the status has collected.
func (n *Node) secretWarnings(reports map[string]selfReport) (warnings []health.Warning) {
	theft, rotation := n.secrets.MeshWarnings(n.listMemberSecrets(reports))
	if theft != "" {
		warnings = append(warnings, health.New(health.SecretsStolen, theft))
	}
	if rotation != "" {
		warnings = append(warnings, health.New(health.SecretRotation, rotation))
	}
	return warnings
}

// listKnownMemberSecrets returns this node and the members that are down, which takes no request.
func (n *Node) listKnownMemberSecrets() []sealed.Member {
	members, alive := []sealed.Member{n.describeOwnSecrets()}, n.members.Alive()
	for _, m := range n.catalog.Members() {
		if m.ID != n.id() && !slices.Contains(alive, m.ID) {
			members = append(members, sealed.Member{Name: m.Name})
		}
	}
	return members
}

func (n *Node) collectSecretMetrics(out scrape) {
	for state, count := range n.secrets.CountOpen(n.listKnownMemberSecrets()) {
		out.gauge("secrets_open", "Members, stored values and sites that depend on an old or stolen secret, by state: stolen, unknown, rotating or unreadable. Other members count only while they are down; flotilla secret status lists all.", float64(count), label{"state", state})
	}
}
