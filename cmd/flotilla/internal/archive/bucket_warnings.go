package archive

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/flotilla-registry/flotilla/internal/lock"
)

// bucketWarnings lets a command warn once of each setting of its bucket. The settings are learned from the answers
// to writes, because reading them would need further permissions.
type bucketWarnings struct {
	expiry, versioning, encryption sync.Once

	hasVersionIDs  atomic.Bool
	isSeaweedFS    atomic.Bool
	announcedRules sync.Map // has as its keys the names of the rules by which responses have announced a blob's expiry

	readingRules  lock.Mutex // guards the rest
	hasReadRules  bool
	harmlessRules []string
}

// inspectWrite looks for lifecycle rules and versioning in the server's answer to the write of name.
func (s *bucketStore) inspectWrite(ctx context.Context, name string, answer minio.UploadInfo) {
	if strings.HasPrefix(name, locksDir+"/") { // a rule for locks alone does no harm
		return
	}
	if answer.VersionID != "" && answer.VersionID != "null" {
		s.warnings.hasVersionIDs.Store(true)
	}
	if answer.Expiration.IsZero() || s.isRuleHarmless(ctx, answer.ExpirationRuleID) {
		return
	}
	s.warnings.expiry.Do(func() {
		s.warn(fmt.Sprintf("the bucket's lifecycle rule %.100q expires this %s's new objects on %s, and older ones earlier, "+
			"although new snapshots use old blobs: exempt %s from the rule%s",
			answer.ExpirationRuleID, s.messageTerms().operation, answer.Expiration.UTC().Format(time.DateOnly), s, s.messageTerms().keepAdvice))
	})
}

// isRuleHarmless reads the bucket's rules once.
func (s *bucketStore) isRuleHarmless(ctx context.Context, name string) bool {
	w := &s.warnings
	w.readingRules.Lock()
	defer w.readingRules.Unlock()

	if !w.hasReadRules {
		w.harmlessRules = s.readLifecycleRules(ctx, nil).harmlessRules
		w.hasReadRules = true
	}
	return slices.Contains(w.harmlessRules, name)
}

func (s *bucketStore) warnIfVersioned() {
	if !s.warnings.hasVersionIDs.Load() {
		return
	}
	s.warnings.versioning.Do(func() {
		s.warn(fmt.Sprintf("the objects of %s have versions; with versioning, deletions free space only if a lifecycle rule expires noncurrent versions", s))
	})
}

func (s *bucketStore) warnOfIgnoredEncryption() {
	s.warnings.encryption.Do(func() {
		s.warn(fmt.Sprintf("the server has not confirmed --s3-encryption, so the objects of %s may not be encrypted", s))
	})
}
