package node

import (
	"context"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/backup"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/upstreams"
)

// resealTimeout is how long a restore tries to encrypt the restored secrets again. The next start of a
// node completes that.
const resealTimeout = 30 * time.Second

func (n *Node) backupFeature() feature {
	return feature{
		name:    "backup",
		metrics: n.collectBackupMetrics,
	}
}

func (n *Node) openArchiver() *backup.Archiver {
	return backup.New(backup.Config{
		Catalog:        n.catalog,
		Blobs:          n.blobs,
		Disk:           n.disk,
		Census:         n.census,
		Mirror:         mirroredBlobs{n},
		Bucket:         n.bucket,
		TakeOverBucket: n.bucket.TakeOver,
		IsOpen:         func() bool { return !n.auth.HasAccounts() },
		CountSites:     n.fleet.CountSites,
		BeforeRestore:  func(ctx context.Context) error { return n.auth.CloseIfUnused(ctx) },
		AfterRestore:   n.adoptRestoredSecrets,
		UnusedTTL:      n.catalog.LinkAge(),
		TimeFile:       n.dataDir.Path(datadir.BackupTimeFile),
		Log:            n.log,

		DefaultReplicas: Defaults().Replicas,
	})
}

// adoptRestoredSecrets encrypts with this mesh's secret what only the second line of this node's secret
// file can decrypt, so that the other nodes can read it, and the line can go. It also replaces the token keys.
func (n *Node) adoptRestoredSecrets(ctx context.Context) (warnings []string) {
	ctx, cancel := context.WithTimeout(ctx, resealTimeout)
	defer cancel()
	if err := n.replaceRestoredTokenKeys(ctx); err != nil {
		warnings = append(warnings, "the mesh may use token keys that can be read in the backup: run flotilla token revoke-all")
		n.log.Warn("cannot replace the token keys after the restore", "error", err)
	}
	n.resealStoredSecrets(ctx)
	if ctx.Err() != nil {
		warnings = append(warnings, "stored passwords and keys may still depend on the old secret: restart this node before you remove that from its secret file")
	}
	if problem := n.bundles.KeyProblem(); problem != "" {
		warnings = append(warnings, problem)
	}
	return warnings
}

// replaceRestoredTokenKeys keeps a backup of 0.5.0 or earlier, which has the keys in clear, from opening this mesh.
func (n *Node) replaceRestoredTokenKeys(ctx context.Context) error {
	if err := n.catalog.Sync(ctx); err != nil {
		return err
	}
	keys, err := auth.ListTokenKeys(api.Settings(n.catalog))
	if err != nil || len(keys) == 0 {
		return err
	}
	_, err = n.auth.ReplaceKeys(ctx, "flotilla")
	return err
}

// loadReplaceable returns a function that reports whether an upstream can supply the images of a
// repository again. That function does not read the metadata.
func loadReplaceable(catalog *metadata.Catalog) (func(repo string) bool, error) {
	set, err := upstreams.New(upstreams.Config{}).LoadFrom(api.Settings(catalog))
	return func(repo string) bool {
		u := set.Lookup(repo)
		return u != nil && u.IsOnline() && u.Allows(u.RemoteName(repo))
	}, err
}

// mirroredBlobs implements backup.Mirror.
type mirroredBlobs struct{ n *Node }

// Origins implements backup.Mirror with the ranks of eviction, so that a backup has what eviction spares.
func (m mirroredBlobs) Origins(ds []digest.Digest) ([]backup.Origin, error) {
	ranks, err := m.n.mirror.EvictionRanks(ds)
	if err != nil {
		return nil, err
	}
	isReplaceable, err := loadReplaceable(m.n.catalog)
	if err != nil {
		return nil, err
	}
	origins := make([]backup.Origin, len(ds))
	isMirrored := m.n.mirror.Names()
	err = m.n.catalog.Homes(ds, func(i int, repo, _ string) metadata.Look {
		switch {
		case ranks[i] != mesh.RankIrreplaceable:
			return metadata.Enough
		case isReplaceable(repo):
			origins[i] = backup.OriginDeleted
			return metadata.Enough
		case isMirrored(repo): // any other repository serves only the blobs that it links
			origins[i] = backup.OriginGone
		}
		return metadata.Elsewhere
	})
	return origins, err
}

// findLastCopies reports for each unlinked blob whether eviction spares its last copy.
func (m mirroredBlobs) findLastCopies(ds []digest.Digest) (isLastCopy []bool, _ error) {
	origins, err := m.Origins(ds)
	for _, origin := range origins {
		isLastCopy = append(isLastCopy, origin == backup.OriginGone)
	}
	return isLastCopy, err
}

// Locate implements backup.Mirror.
func (m mirroredBlobs) Locate(ctx context.Context, ds []digest.Digest) (map[digest.Digest][]string, bool, error) {
	found, err := m.n.blobs.Where(ctx, ds)
	return found.Holders, len(found.Silent) == 0, err
}
