package archive

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/lifecycle"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// lifecycleTimeout limits each request of inspectLifecycle, because a save can do without its answer.
const lifecycleTimeout = 10 * time.Second

// announcesExpiry reports whether a response says that its object will be deleted.
func announcesExpiry(header http.Header) bool {
	return strings.Contains(header.Get("x-amz-expiration"), "expiry-date") || header.Get("x-goog-expiration") != ""
}

// inspectLifecycle needs both of its requests: some servers announce no expiry, and some keys may not read the rules.
func (s *bucketStore) inspectLifecycle(ctx context.Context, sample digest.Digest, size int64) (found admin.BucketLifecycle) {
	if sample != "" {
		probing, cancel := context.WithTimeout(ctx, lifecycleTimeout)
		_, _, _ = bucketReader{s}.ProbeBlob(probing, sample, size) // bucketTransport notes the header; nodes check it too
		cancel()
	}
	found.IsAnnounced = s.warnings.hasExpiringBlob.Load()
	found.Rule, found.AreRulesKnown = s.findLifecycleRule(ctx)

	if found.IsAnnounced || found.Rule != "" {
		s.warnings.expiry.Do(func() {
			s.warn(fmt.Sprintf("a lifecycle rule of the bucket will delete or archive saved blobs: exempt %s from the rule", s))
		})
	}
	return found
}

// findLifecycleRule returns the name of a rule that deletes or archives blobs, or "".
func (s *bucketStore) findLifecycleRule(ctx context.Context) (name string, areRulesKnown bool) {
	ctx, cancel := context.WithTimeout(ctx, lifecycleTimeout)
	defer cancel()

	var config *lifecycle.Configuration
	err := s.retry.send(ctx, func(ctx context.Context) (err error) {
		config, err = s.client.GetBucketLifecycle(ctx, s.bucket)
		return err
	})
	if err != nil {
		return "", responseOf(err).Code == "NoSuchLifecycleConfiguration"
	}

	for _, rule := range config.Rules {
		if removesObjects(rule) && coversFolder(rule, s.prefix+blobsDir+"/") {
			return cmp.Or(rule.ID, "without a name"), true
		}
	}
	return "", true
}

// removesObjects is false for a rule about noncurrent versions, delete markers or unfinished uploads.
func removesObjects(rule lifecycle.Rule) bool {
	expires := !rule.Expiration.IsDaysNull() || !rule.Expiration.IsDateNull() || !rule.AllVersionsExpiration.IsNull()
	return rule.Status == "Enabled" && (expires || isArchiveClass(rule.Transition.StorageClass))
}

// coversFolder reports whether rule applies to any object in folder. A saver sets no tags.
func coversFolder(rule lifecycle.Rule, folder string) bool {
	filter := rule.RuleFilter
	if !filter.Tag.IsEmpty() || len(filter.And.Tags) > 0 {
		return false
	}
	prefix := cmp.Or(filter.Prefix, filter.And.Prefix, rule.Prefix)
	return strings.HasPrefix(folder, prefix) || strings.HasPrefix(prefix, folder)
}
