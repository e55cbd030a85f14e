//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/api/sitelist"
)

// tagName returns the tag that the step names. "own-digest" stands for sha256-HEX of the image itself, the tag that
// oc-mirror gives to an image that it copies by digest.
func (s step) tagName() name {
	if s.tag == "own-digest" {
		return name{s.repo, digestTag(buildImage(s.image).Digest)}
	}
	return name{s.repo, s.tag}
}

// apiPlatform returns the step's platform as the API spells it, or "".
func (s step) apiPlatform() string {
	if s.platform == "" {
		return ""
	}
	return "linux/" + s.platform
}

func (w *world) pushImage(ctx context.Context, s step) error {
	return w.storeImage(ctx, s.at, s.tagName(), buildImage(s.image))
}

// signImage signs an image, or with a platform its arm64 child. how is "tag" or "referrer", or either after "large-".
func (w *world) signImage(ctx context.Context, s step) error {
	subject := buildImage(s.image)
	if s.platform != "" {
		subject = subject.lastPlatform()
	}
	subject.hasLargeSignatures = strings.HasPrefix(s.how, "large-")
	signature, tag := buildSignature(subject, strings.HasSuffix(s.how, "referrer"))
	return w.storeImage(ctx, s.at, name{s.repo, tag}, signature)
}

func (w *world) storeImage(ctx context.Context, place string, n name, i image) error {
	w.noteSent(n.repo, i)
	if place == "upstream" {
		if i.contains(w.lostAtUpstream) {
			w.lostAtUpstream = ""
		}
		w.publishImage(n.tag, i)
		return nil
	}
	err := w.nodeAt(place).registry.push(ctx, n.repo, n.tag, i)
	if err == nil {
		w.endExcuses(i)
	}
	return w.recordTag(ctx, "push", n, i, err)
}

func (w *world) publishImage(tag string, i image) {
	for _, child := range i.children {
		w.publishImage("", child)
	}
	for _, b := range i.blobs {
		if b.Digest != w.lostAtUpstream {
			w.upstream.Blob(upstreamRepo, b.MediaType, b.body)
		}
	}
	described := w.upstream.Manifest(upstreamRepo, i.MediaType, i.body, strings.Fields(tag)...)
	if i.subject != "" { // the fake answers the referrers API from this tag
		described.ArtifactType = signatureType
		w.upstream.Index(upstreamRepo, []v1.Descriptor{described}, digestTag(i.subject))
	}
	w.published.manifests[manifestName{mirroredRepo, i.Digest}] = i
	if tag != "" {
		w.published.tags[name{mirroredRepo, tag}] = i.Digest
	}
}

// pullImage fills caches. Nothing was promised of the pull, except that it gets no wrong bytes.
func (w *world) pullImage(ctx context.Context, s step) error {
	t := target{name: s.tagName(), platform: s.platform}
	if t.tag == "" {
		t.digest = buildImage(s.image).Digest
	}
	ctx, cancel := context.WithTimeout(ctx, w.stretchTimeout(claimTimeout))
	defer cancel()
	err := w.nodeAt(s.at).registry.pull(ctx, t)
	if errors.Is(err, errWrongBytes) {
		return &violation{"pull", err}
	}
	return err
}

// pullImageEverywhere pulls at all nodes of the centre at once.
func (w *world) pullImageEverywhere(ctx context.Context, s step) error {
	var pulling errgroup.Group
	for _, place := range []string{"a1", "a2", "b1", "c1"} {
		here := s
		here.at = place
		pulling.Go(func() error { return w.pullImage(ctx, here) })
	}
	return pulling.Wait()
}

func (w *world) setTag(ctx context.Context, s step) error {
	i := buildImage(s.image)
	_, err := w.nodeAt(s.at).admin.SetTag(ctx, s.repo, i.Digest.String(), s.tag)
	return w.recordTag(ctx, s.action, s.tagName(), i, err)
}

// setTagBatch sets the step's tag and "latest" in one request.
func (w *world) setTagBatch(ctx context.Context, s step) error {
	i := buildImage(s.image)
	_, err := w.nodeAt(s.at).admin.SetTags(ctx, admin.TagBatch{Tags: []admin.BatchTag{
		{Repository: s.repo, Image: i.Digest.String(), Tag: s.tag},
		{Repository: s.repo, Image: i.Digest.String(), Tag: "latest"},
	}})
	return cmp.Or(w.recordTag(ctx, s.action, s.tagName(), i, err), w.recordTag(ctx, s.action, name{s.repo, "latest"}, i, err))
}

// setTagAmongOthers sets the step's tag in the middle of a batch. The other tags get the image that is tagged "other".
func (w *world) setTagAmongOthers(ctx context.Context, s step) error {
	i := buildImage(s.image)
	_, err := w.nodeAt(s.at).admin.SetTags(ctx, admin.TagBatch{Tags: []admin.BatchTag{
		{Repository: s.repo, Image: "other", Tag: "a-" + s.tag},
		{Repository: s.repo, Image: i.Digest.String(), Tag: s.tag},
		{Repository: s.repo, Image: "other", Tag: "z-" + s.tag},
	}})
	return w.recordTag(ctx, s.action, s.tagName(), i, err)
}

// setManyTags gives an image more tags than the report of a site can name.
func (w *world) setManyTags(ctx context.Context, s step) error {
	const tagLength = 128
	d := s.target().digest
	var batch admin.TagBatch
	for n := range sitelist.MaxReportBytes / tagLength {
		batch.Tags = append(batch.Tags, admin.BatchTag{Repository: s.repo, Image: d.String(), Tag: fmt.Sprintf("%0*d", tagLength, n)})
	}
	return errorOf(w.operator().SetTags(ctx, batch))
}

func (w *world) promoteImage(ctx context.Context, s step) error {
	i := buildImage(s.image)
	for _, m := range w.sent[s.repo] { // signatures travel too
		w.noteSent(s.to, m)
	}
	_, err := w.nodeAt(s.at).admin.Promote(ctx, admin.Promotion{From: s.repo, Image: i.Digest.String(), Repository: s.to, Tag: s.tag})
	return w.recordTag(ctx, s.action, name{s.to, s.tag}, i, err)
}

// rollBack moves a broken tag back to the image that "flotilla broken" offers.
func (w *world) rollBack(ctx context.Context, s step) error {
	list, err := w.operator().BrokenImages(ctx, "")
	for _, b := range list.Images {
		if b.CanRollBack() {
			w.forgetMoved(list.Together)
			for _, other := range list.Images {
				if other != b && other.Plan == b.Plan {
					delete(w.confirmed, name{other.Repository, other.Tag})
				}
			}
			err := w.operator().RollBack(ctx, admin.Rollback{Repository: b.Repository, Tag: b.Tag, From: b.Digest, To: b.LastComplete})
			return w.recordTag(ctx, s.action, name{b.Repository, b.Tag}, w.sent[b.Repository][b.LastComplete], err)
		}
	}
	return cmp.Or(err, errors.New("no tag can be moved back"))
}

// undoRelease is "flotilla rollback" for one tag.
func (w *world) undoRelease(ctx context.Context, s step) error {
	request := admin.RollbackRequest{Repository: s.repo, Tag: s.tag}
	preview, err := w.nodeAt(s.at).admin.PreviewRollback(ctx, request)
	if err != nil || len(preview.Changes) != 1 {
		return cmp.Or(err, fmt.Errorf("the preview is %+v", preview))
	}
	request.Plan = preview.Plan
	_, err = w.nodeAt(s.at).admin.RollBackRelease(ctx, request)
	return w.recordTag(ctx, s.action, s.tagName(), w.sent[s.repo][preview.Changes[0].To], err)
}

// deletePart sends a DELETE of the registry API. how is "tag", "image", "platform" or "layer".
func (w *world) deletePart(ctx context.Context, s step) error {
	i, kind := buildImage(s.image), "/manifests/"
	ref := i.Digest.String()
	switch s.how {
	case "tag":
		ref = cmp.Or(s.tagName().tag, ref)
	case "platform":
		ref = i.lastPlatform().Digest.String()
	case "layer":
		kind, ref = "/blobs/", i.requiredBlob().Digest.String()
	}
	_, err := w.nodeAt(s.at).registry.send(ctx, http.MethodDelete, "/v2/"+s.repo+kind+ref, blob{})
	if !isRefusal(err) && s.at != "shop" {
		w.forgetTags(func(c confirmedTag) bool {
			return c.repo == s.repo && (c.tag == ref || c.image.contains(digest.Digest(ref)))
		})
		w.forgetLooseSignatures()
	}
	if err == nil && s.how == "layer" && s.at != "shop" && s.repo != mirroredRepo {
		w.deletedBlob = s
		if errorOf(w.nodeAt(s.at).registry.send(ctx, http.MethodGet, "/v2/"+s.repo+kind+ref, blob{})) == nil {
			return &violation{claimBlobUndo, errors.New("the deleted blob is still served")}
		}
	}
	return err
}

// undeleteBlob finds the last deleted blob in the history, brings it back, and downloads it.
func (w *world) undeleteBlob(ctx context.Context, s step) error {
	repo, i := w.deletedBlob.repo, buildImage(w.deletedBlob.image)
	w.deletedBlob = (step{})
	if repo == "" || w.hasLostCopy(i) {
		return errNoClaim
	}
	if err := w.healCentre(ctx); err != nil {
		return err
	}
	m, d := w.nodeAt(s.at), i.requiredBlob().Digest
	_, answer := m.admin.Undelete(ctx, admin.UndeleteQuery{Repository: repo, Reference: d.String()})
	if answer != nil && statusOf(answer) != http.StatusNotFound { // 404 is right if a push has brought the blob back
		return answer
	}
	return w.expect(ctx, claimBlobUndo, func() error {
		list, err := m.admin.History(ctx, client.HistoryQuery{Repo: repo, Limit: maxChanges})
		if !slices.ContainsFunc(list.Changes, func(c admin.TagChange) bool {
			return c.Change == admin.ChangeBlobDeleted && c.Before == d && c.Account == robotName
		}) {
			return cmp.Or(err, errors.New("the history lacks the deletion"))
		}
		if _, err := m.registry.fetch(ctx, "/v2/"+repo+"/blobs/", "", d); err != nil {
			return fmt.Errorf("%w; undelete answered: %v", err, answer)
		}
		return nil
	})
}

// removeImages is "flotilla rm". how is "tag", "image", "untagged" or "all".
func (w *world) removeImages(ctx context.Context, s step) error {
	what := admin.DeletionTarget{Repository: s.repo, All: s.how == "all"}
	switch s.how {
	case "tag":
		what.Tag = s.tagName().tag
	case "image":
		what.Digest = buildImage(s.image).Digest.String()
	case "untagged":
		what.Untagged, what.OlderThan = true, "0s"
	}
	request := admin.DeletionRequest{Targets: []admin.DeletionTarget{what}}
	preview, err := w.operator().Delete(ctx, request)
	if err != nil {
		return err
	}
	request.Plan = preview.Plan
	if _, err = w.operator().Delete(ctx, request); !isRefusal(err) {
		w.forgetTags(func(c confirmedTag) bool {
			return c.repo == s.repo && (what.All || c.tag == what.Tag || c.digest.String() == what.Digest)
		})
		w.forgetLooseSignatures()
	}
	return err
}

// forgetLooseSignatures forgets the signature tags that may go with their image, because it has no confirmed tag.
func (m *model) forgetLooseSignatures() {
	tags := slices.Collect(maps.Values(m.confirmed))
	m.forgetTags(func(signature confirmedTag) bool {
		subject := signedBy(signature.tag)
		_, isBesideImage := m.sent[signature.repo][subject]
		return isBesideImage && !slices.ContainsFunc(tags, func(c confirmedTag) bool { return c.repo == signature.repo && c.image.contains(subject) })
	})
}
