package doctor

import (
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strings"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

// invalidUploadPath names no upload. A node checks the client's rights first, and then refuses the ID.
const invalidUploadPath = "/blobs/uploads/~"

// checkPush finds what would refuse a new image under the name, with the login that a runtime would use.
func (d *doctor) checkPush(ctx context.Context) []finding {
	if f, isAllowed := d.checkAccess(ctx, "push", invalidUploadPath); !isAllowed {
		return one(f)
	}
	if refused := d.listRefusedMethods(ctx); len(refused) > 0 {
		return one(fault("method-refused", "a proxy does not pass on requests with %s", strings.Join(refused, ", ")).
			withRemedy("let it pass on all methods below /v2/, without a redirect"))
	}
	req := d.session.authorize(d.newRequest(http.MethodGet, "/v2/"+d.repo+admin.PushCheckSuffix))
	if isTag := !strings.Contains(d.ref, ":"); isTag {
		req.URL.RawQuery = url.Values{"tag": {d.ref}}.Encode()
	}
	resp, err := d.send(ctx, d.client, req)
	var check admin.PushCheck
	switch {
	case err != nil:
		return one(fault("unavailable", "the request for %s fails: %v", d.repo, err).withRemedy("try again, or use another node"))
	case resp.StatusCode >= http.StatusInternalServerError:
		return one(d.explainRefusal(ctx, d.session.login, resp))
	case resp.StatusCode != http.StatusOK || json.Unmarshal(resp.body, &check) != nil:
		return one(unknown("the login may push to %s, but the node cannot check immutable tags, quotas and signatures: %s",
			d.repo, resp.describe()))
	}
	return d.judgePush(check, d.checkDisks(ctx))
}

// checkDisks finds nodes that lack space. The push check misses a disk that has room only for small layers, and the
// other nodes, to which a push may go as well.
func (d *doctor) checkDisks(ctx context.Context) (found []finding) {
	status, _ := d.fetchStatus(ctx) // checkMesh reports the error
	for _, w := range status.Warnings {
		if w.Code == "disk-low" || w.Code == "disk-full" {
			found = append(found, warning(w.Code, "the layers of %s may not fit on the node %.80s", d.imageName(), w.Node).
				withRemedy("%s", w.Remedy))
		}
	}
	return found
}

// listRefusedMethods returns the methods of a push that a proxy answers in place of the node.
func (d *doctor) listRefusedMethods(ctx context.Context) (refused []string) {
	for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodPatch} {
		resp, err := d.send(ctx, d.client, d.newRequest(method, admin.ProbePath))
		if err == nil && d.ping.isFromNode() && !resp.isFromNode() {
			refused = append(refused, method)
		}
	}
	return refused
}

func (d *doctor) judgePush(check admin.PushCheck, diskWarnings []finding) (found []finding) {
	if check.Unavailable != "" {
		found = append(found, fault("unavailable", "the node is read-only: %.300s", check.Unavailable).
			withRemedy("follow the remedies for the mesh below, or ask an administrator to run flotilla doctor"))
	} else {
		found = append(found, diskWarnings...)
	}
	if check.IsImmutable {
		found = append(found, fault("tag-immutable", "%s exists and is immutable, so only the same image is accepted", d.imageName()).
			withRemedy("push under another tag"))
	}
	if len(check.Needs) > 0 {
		found = append(found, warning("signature-required", "%s needs %.300s", d.imageName(), strings.Join(check.Needs, ", and ")).
			withRemedy("push by digest or under a tag that no rule selects, run cosign, and then set the tag with flotilla tag"))
	}
	room := ""
	if q := check.Quota; q != nil && q.UsedBytes >= q.Bytes {
		found = append(found, explainFullQuota(*q))
	} else if q != nil {
		room = ", if it adds at most the " + cli.FormatSize(q.Bytes-q.UsedBytes) + " that are left of the quota " + q.Name()
	}
	if len(found) == 0 {
		return one(passed("%s may be pushed%.400s", d.imageName(), room))
	}
	return found
}

func explainFullQuota(q admin.QuotaUsage) finding {
	f := fault("quota-exceeded", "%.300s uses %s of %s", q.Name(), cli.FormatSize(q.UsedBytes), cli.FormatSize(q.Bytes))
	images := "images"
	if kept := q.EarlierReleases.Describe(); kept != "" {
		f.Message += "; " + kept
		images = "other images"
	}
	return f.withRemedy("delete %s, which flotilla space shows, or ask an administrator to raise the quota with flotilla quota set", images)
}
