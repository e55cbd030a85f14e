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

	"github.com/minio/minio-go/v7"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// lifecycleTimeout limits each request of inspectLifecycle, because a save can do without its answer.
const lifecycleTimeout = 10 * time.Second

// lifecycleFinding is the result of Store.inspectLifecycle.
type lifecycleFinding struct {
	admin.BucketLifecycle
	hasRules      bool     // also if none of them covers blobs
	harmlessRules []string // see admin.BucketSaveStep
	unclearRules  []string // the names of those that are not understood
	// doesExpiryOutlastRules is true for SeaweedFS. It stores a rule's expiry with each object, where no S3 request shows
	// it, and gives it to new objects until the bucket's whole lifecycle configuration is deleted.
	doesExpiryOutlastRules bool
}

// isFromSeaweedFS also recognizes the response for an object after a proxy has replaced its header Server.
func isFromSeaweedFS(header http.Header) bool {
	return strings.HasPrefix(header.Get("Server"), "SeaweedFS") || header.Get("Seaweed-X-Amz-ETag") != ""
}

func newFinding(state admin.BucketRulesState) (found lifecycleFinding) {
	found.AreRulesKnown = true
	found.Rules.State = state
	return found
}

func newUnknownFinding(reason string) (found lifecycleFinding) {
	found.Rules = admin.BucketRules{State: admin.BucketRulesUnknown, Reason: reason}
	return found
}

// parseExpiry reports whether a response says that its object will be deleted. rule is "" if it names none.
func parseExpiry(header http.Header) (rule string, isAnnounced bool) {
	if header.Get("x-goog-expiration") != "" {
		return "", true
	}
	expiry := header.Get("x-amz-expiration")
	_, rule, _ = strings.Cut(expiry, `rule-id="`)
	return strings.TrimSuffix(rule, `"`), strings.Contains(expiry, "expiry-date")
}

// inspectLifecycle needs both of its requests: some servers announce no expiry, and some keys may not read the rules.
func (s *bucketStore) inspectLifecycle(ctx context.Context, sample digest.Digest, size int64, harmless []string) lifecycleFinding {
	if sample != "" {
		probing, cancel := context.WithTimeout(ctx, lifecycleTimeout)
		_, _, _ = bucketReader{s}.ProbeBlob(probing, sample, size) // bucketTransport notes the header; nodes check it too
		cancel()
	}

	found := s.readLifecycleRules(ctx, harmless)
	for rule := range s.warnings.announcedRules.Range {
		found.IsAnnounced = found.IsAnnounced || !slices.Contains(found.harmlessRules, rule.(string))
	}
	found.doesExpiryOutlastRules = s.warnings.isSeaweedFS.Load()

	if found.Rules.IsUnknown() {
		s.warn("the bucket's lifecycle rules could not be checked: " + found.Rules.Reason)
	}
	if found.IsAnnounced || found.Rule != "" {
		s.warnings.expiry.Do(func() {
			s.warn(fmt.Sprintf("a lifecycle rule of the bucket will delete or archive saved blobs: exempt %s from the rule", s))
		})
	}
	return found
}

// readLifecycleRules looks for a rule that deletes or archives blobs. The caller has just read the marker, so the bucket
// exists. harmless is as for Store.inspectLifecycle.
func (s *bucketStore) readLifecycleRules(ctx context.Context, harmless []string) lifecycleFinding {
	ctx, cancel := context.WithTimeout(ctx, lifecycleTimeout)
	defer cancel()

	// The library's result is of no use, because it drops the elements that it does not know.
	var answer copiedAnswer
	err := s.retry.send(ctx, func(ctx context.Context) error {
		answer = copiedAnswer{}
		_, err := s.client.GetBucketLifecycle(context.WithValue(ctx, answerCopyKey{}, &answer), s.bucket)
		return err
	})

	var root xmlElement
	isXML := xml.Unmarshal(answer.body.Bytes(), &root) == nil
	switch {
	case answer.status == http.StatusOK && isXML && root.XMLName.Local == "LifecycleConfiguration":
		return judgeRules(root.Children, s.prefix+blobsDir+"/")
	case answer.deniesRules(responseOf(err)):
		return newFinding(admin.BucketRulesAbsent)
	case answer.status == http.StatusForbidden:
		return newUnknownFinding(describeFailure(err) + "; allow the key of flotilla bucket save s3:GetLifecycleConfiguration")
	case isTransient(err) || ctx.Err() != nil:
		found := newUnknownFinding(describeFailure(cmp.Or(err, ctx.Err())) + "; the next save tries again")
		found.harmlessRules = harmless
		return found
	}
	return newUnknownFinding(fmt.Sprintf("the server's answer with the status %d is no lifecycle configuration; %s", answer.status, manualCheckAdvice))
}

const manualCheckAdvice = "make sure that no rule deletes or archives the folder's objects"

// judgeRules takes the elements of a lifecycle configuration.
func judgeRules(rules []xmlElement, folder string) lifecycleFinding {
	if len(rules) == 0 {
		return newFinding(admin.BucketRulesAbsent)
	}

	names := map[ruleEffect][]string{}
	for _, rule := range rules {
		effect := judgeRule(rule, folder)
		names[effect] = append(names[effect], cmp.Or(rule.findText("ID"), unnamedRule))
	}

	found := newFinding(admin.BucketRulesHarmless)
	if harmful := names[effectRemoves]; len(harmful) > 0 {
		found = newFinding(admin.BucketRulesHarmful)
		found.Rule = harmful[0]
	} else if unclear := names[effectUnclear]; len(unclear) > 0 {
		found = newUnknownFinding(fmt.Sprintf("flotilla does not understand the rule %.64q; %s", unclear[0], manualCheckAdvice))
	}
	found.hasRules = true
	found.unclearRules = names[effectUnclear]

	// A name that another rule shares does not tell which of them a response announces.
	others := slices.Concat(names[effectNone], names[effectUnclear], names[effectRemoves])
	found.harmlessRules = slices.DeleteFunc(names[effectOnNoncurrent], func(name string) bool { return slices.Contains(others, name) })
	return found
}

const unnamedRule = "without a name"

// answerCopyKey is the context key of a *copiedAnswer that gets the response to a request for lifecycle rules.
type answerCopyKey struct{}

type copiedAnswer struct {
	status int // 0 without a response
	body   bytes.Buffer
}

// deniesRules reports whether the answer says that there are no rules. Garage sends 404 or 204 without a body. A 404 with
// any other text may come from a proxy.
func (a *copiedAnswer) deniesRules(refusal minio.ErrorResponse) bool {
	switch {
	case a.status == http.StatusNoContent, refusal.Code == "NoSuchLifecycleConfiguration":
		return true
	case a.status != http.StatusNotFound:
		return false
	case refusal.XMLName.Local == "Error":
		return strings.HasPrefix(refusal.Code, "NoSuchLifecycle")
	}
	return a.body.Len() == 0
}

func copyAnswerIfAsked(req *http.Request, resp *http.Response) {
	answer, isAsked := req.Context().Value(answerCopyKey{}).(*copiedAnswer)
	if !isAsked || !req.URL.Query().Has("lifecycle") { // the library may ask for the bucket's region first
		return
	}

	answer.status = resp.StatusCode
	answer.body.Reset()
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.TeeReader(resp.Body, &answer.body), resp.Body}
}
