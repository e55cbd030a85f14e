package archive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/xml"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/minio/minio-go/v7/pkg/lifecycle"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// lifecycleTimeout limits each request of inspectLifecycle, because a save can do without its answer.
const lifecycleTimeout = 10 * time.Second

// lifecycleFinding is the result of Store.inspectLifecycle.
type lifecycleFinding struct {
	admin.BucketLifecycle
	hasRules bool // also if none of them covers blobs
	// doesExpiryOutlastRules is true for SeaweedFS. It stores a rule's expiry with each object, where no S3 request shows
	// it, and gives it to new objects until the bucket's whole lifecycle configuration is deleted.
	doesExpiryOutlastRules bool
}

// isFromSeaweedFS also recognizes the response for an object after a proxy has replaced its header Server.
func isFromSeaweedFS(header http.Header) bool {
	return strings.HasPrefix(header.Get("Server"), "SeaweedFS") || header.Get("Seaweed-X-Amz-ETag") != ""
}

// announcesExpiry reports whether a response says that its object will be deleted.
func announcesExpiry(header http.Header) bool {
	return strings.Contains(header.Get("x-amz-expiration"), "expiry-date") || header.Get("x-goog-expiration") != ""
}

// inspectLifecycle needs both of its requests: some servers announce no expiry, and some keys may not read the rules.
func (s *bucketStore) inspectLifecycle(ctx context.Context, sample digest.Digest, size int64) lifecycleFinding {
	if sample != "" {
		probing, cancel := context.WithTimeout(ctx, lifecycleTimeout)
		_, _, _ = bucketReader{s}.ProbeBlob(probing, sample, size) // bucketTransport notes the header; nodes check it too
		cancel()
	}
	found := s.readLifecycleRules(ctx)
	found.IsAnnounced = s.warnings.hasExpiringBlob.Load()
	found.doesExpiryOutlastRules = s.warnings.isSeaweedFS.Load()

	if found.IsAnnounced || found.Rule != "" {
		s.warnings.expiry.Do(func() {
			s.warn(fmt.Sprintf("a lifecycle rule of the bucket will delete or archive saved blobs: exempt %s from the rule", s))
		})
	}
	return found
}

// readLifecycleRules looks for a rule that deletes or archives blobs.
func (s *bucketStore) readLifecycleRules(ctx context.Context) (found lifecycleFinding) {
	ctx, cancel := context.WithTimeout(ctx, lifecycleTimeout)
	defer cancel()

	var config *lifecycle.Configuration
	var body bytes.Buffer
	err := s.retry.send(ctx, func(ctx context.Context) (err error) {
		config, err = s.client.GetBucketLifecycle(context.WithValue(ctx, bodyCopyKey{}, &body), s.bucket)
		return err
	})
	if err != nil {
		found.AreRulesKnown = responseOf(err).Code == "NoSuchLifecycleConfiguration"
		return found
	}

	var transitions struct { // the library keeps only the last one of each rule
		Rules []struct {
			Classes []string `xml:"Transition>StorageClass"`
		} `xml:"Rule"`
	}
	if xml.Unmarshal(body.Bytes(), &transitions) != nil || len(transitions.Rules) != len(config.Rules) {
		return found
	}

	found.AreRulesKnown = true
	found.hasRules = len(config.Rules) > 0
	for i, rule := range config.Rules {
		if removesObjects(rule, transitions.Rules[i].Classes) && coversFolder(rule, s.prefix+blobsDir+"/") {
			found.Rule = cmp.Or(rule.ID, "without a name")
			break
		}
	}
	return found
}

// bodyCopyKey is the context key of a *bytes.Buffer that gets the body of the last response.
type bodyCopyKey struct{}

func copyBodyIfAsked(req *http.Request, resp *http.Response) {
	body, isAsked := req.Context().Value(bodyCopyKey{}).(*bytes.Buffer)
	if !isAsked {
		return
	}
	body.Reset()
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.TeeReader(resp.Body, body), resp.Body}
}

// removesObjects is false for a rule about noncurrent versions, delete markers or unfinished uploads. classes are the
// storage classes of the rule's transitions.
func removesObjects(rule lifecycle.Rule, classes []string) bool {
	expires := !rule.Expiration.IsDaysNull() || !rule.Expiration.IsDateNull() || !rule.AllVersionsExpiration.IsNull()
	return rule.Status == "Enabled" && (expires || slices.ContainsFunc(classes, isArchiveClass))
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
