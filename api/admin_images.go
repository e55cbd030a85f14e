package api

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// A response describes at most maxImagesPerResponse images. It ends earlier once
// maxManifestsPerResponse manifests have been read, because each takes about 30 µs.
const (
	maxImagesPerResponse    = 1000
	maxManifestsPerResponse = 5000
)

// listRepositorySummaries handles GET /flotilla/v1/images?repo=PATTERN&n=&last=.
func (s *server) listRepositorySummaries(w http.ResponseWriter, r *http.Request) error {
	// Set these headers even on a refusal, so that the CLI can tell without credentials whether two
	// hosts are the same mesh.
	w.Header().Set("Flotilla-Mesh-Id", s.Catalog.Cluster().ID)
	if public := s.Auth.PublicURL(); public != "" {
		w.Header().Set("Flotilla-Public-Url", public)
	}
	if name := s.nameForRuntimes(); name != "" {
		w.Header().Set("Flotilla-Registry-Name", name)
	}
	p, err := parsePageParams(r, oci.CheckName)
	if err != nil {
		return err
	}
	var isVisible func(repo string) bool
	if p.Scope, isVisible, err = s.newRepositoryFilter(w, r); err != nil {
		return err
	}
	repos, err := s.Catalog.Summaries(r.Context(), clampPageSize(p), isVisible)
	if err != nil {
		return err
	}
	warnIfStale(w, repos.Freshness)
	list := admin.ImageList{Images: []admin.ImageSummary{}, More: repos.More}
	manifestsRead := 0
	infos := map[ImageID][]*admin.TagInfo{}
	for _, one := range repos.Items {
		if manifestsRead >= maxManifestsPerResponse {
			list.More = true
			break
		}
		image := admin.ImageSummary{Repository: one.Name, Tags: one.Tags, AttachmentTags: one.AttachmentTags}
		if one.Tags > 0 {
			info, n := s.inspector.Summarize(r.Context(), one.Name, one.Newest.Digest)
			tag := withTagDetails(r, info, one.Newest)
			tag.Blocked = isImageBlocked(r.Context(), s.Admin.Blocks, one.Name, tag.Digest)
			image.Newest = &tag
			infos[ImageID{Repository: one.Name, Digest: tag.Digest}] = []*admin.TagInfo{&tag}
			manifestsRead += n
		}
		list.Images = append(list.Images, image)
	}
	s.markUncached(r.Context(), infos)
	return writeJSON(w, http.StatusOK, list)
}

// listTagDetails handles GET /flotilla/v1/tags?repo=&n=&last=&sort=&set=&all=.
func (s *server) listTagDetails(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	if ref := r.URL.Query().Get("ref"); ref != "" {
		return s.getImageOutline(w, r, repo, ref)
	}
	tags, counts, err := s.readTagPage(r, repo)
	if err != nil {
		return err
	}
	warnIfStale(w, tags.Freshness)
	list := admin.TagList{Repository: repo, Tags: []admin.TagInfo{}, More: tags.More, Counts: counts}
	known := map[digest.Digest]admin.TagInfo{} // cache, because many tags may point to one image
	manifestsRead := 0
	reasons := s.explainTagRetention(r, repo, tags.Items...)
	pulled := s.readLastPulls(repo, tags.Items)
	for _, tag := range tags.Items {
		if manifestsRead >= maxManifestsPerResponse {
			list.More = true
			break
		}
		info, ok := known[tag.Digest]
		if !ok {
			n := 0
			info, n = s.inspector.Summarize(r.Context(), repo, tag.Digest)
			info.Blocked = isImageBlocked(r.Context(), s.Admin.Blocks, repo, tag.Digest)
			known[tag.Digest] = info
			manifestsRead += n
		}
		info.Retention, info.LastPull = reasons[tag.Name], pulled[tag.Digest]
		list.Tags = append(list.Tags, withTagDetails(r, info, tag))
	}
	addTagFindings(r.Context(), s.Admin.Findings, s.newFindingsViewer(r), repo, list.Tags)
	infos := map[ImageID][]*admin.TagInfo{}
	for i, tag := range list.Tags {
		infos[ImageID{Repository: repo, Digest: tag.Digest}] = append(infos[ImageID{Repository: repo, Digest: tag.Digest}], &list.Tags[i])
	}
	s.markUncached(r.Context(), infos)
	return writeJSON(w, http.StatusOK, list)
}

// readTagPage returns the tags that r asks for: in byte order, or with sort=pushed the newest first, and their counts.
func (s *server) readTagPage(r *http.Request, repo string) (tags metadata.List[metadata.TagDetails], _ *admin.TagCounts, _ error) {
	p, err := parsePageParams(r, oci.CheckTag)
	if err != nil {
		return tags, nil, err
	}
	p = clampPageSize(p)

	switch r.URL.Query().Get("sort") {
	case "":
		tags, err = s.Catalog.TagDetails(r.Context(), repo, p)
		return tags, nil, err
	case inspect.ByPushed:
	default:
		return tags, nil, oci.ErrUnsupported.Because("sort must be %s, or be omitted", inspect.ByPushed)
	}

	query := metadata.TagQuery{N: p.N, WithAttachments: r.URL.Query().Get("all") == "true", TiesAscend: true}
	if query.After, err = parseLastTag(r); err != nil {
		return tags, nil, err
	}

	tags, counts, err := s.Catalog.NewestTags(r.Context(), repo, query)
	return tags, (*admin.TagCounts)(&counts), err
}

// getImageOutline handles GET /flotilla/v1/tags?repo=&ref=. It responds with the manifest's size, tags and
// children, and the indexes that list it. ref is a tag, a digest or a digest prefix.
func (s *server) getImageOutline(w http.ResponseWriter, r *http.Request, repo, ref string) error {
	if !strings.Contains(ref, ":") {
		if err := oci.CheckTag(ref); err != nil {
			return err
		}
		m, err := s.Catalog.Manifest(r.Context(), repo, oci.Reference{Tag: ref})
		if err != nil {
			return err
		}
		ref = m.Digest.String()
	}
	o, err := s.Catalog.Outline(r.Context(), repo, ref)
	if err != nil {
		return err
	}
	info, _ := s.inspector.Summarize(r.Context(), repo, o.Digest)
	out := admin.ImageOutline{Digest: o.Digest, Size: info.Size, Tags: o.Tags, Children: o.Children, Immutable: s.immutableTags(repo, o.Tags)}
	out.Final = !s.acceptsTagOn(r.Context(), repo, o.Digest)
	for _, index := range o.Indexes {
		out.Indexes = append(out.Indexes, admin.ImageOutline{Digest: index.Digest, Tags: index.Tags})
	}
	return writeJSON(w, http.StatusOK, out)
}

func clampPageSize(p metadata.Page) metadata.Page {
	if p.N < 0 || p.N > maxImagesPerResponse {
		p.N = maxImagesPerResponse
	}
	return p
}

// listHistory handles GET /flotilla/v1/history?repo=PATTERN&tag=&n=&before=.
func (s *server) listHistory(w http.ResponseWriter, r *http.Request) error {
	p, err := parsePageParams(r, func(string) error { return nil })
	if err != nil {
		return err
	}
	q := r.URL.Query()
	before := uint64(0)
	if text := q.Get("before"); text != "" {
		if before, err = strconv.ParseUint(text, 10, 64); err != nil {
			return oci.ErrUnsupported.Because("before must be the number of a change")
		}
	}
	_, isVisible, err := s.newRepositoryFilter(w, r)
	if err != nil {
		return err
	}
	tag := q.Get("tag")
	changes, err := s.Catalog.History(r.Context(), before, p.N, func(repo string, tags []string) bool {
		return (tag == "" || slices.Contains(tags, tag)) && isVisible(repo)
	})
	if err != nil {
		return err
	}
	warnIfStale(w, changes.Freshness)
	list := admin.HistoryList{Changes: make([]admin.TagChange, len(changes.Items)), More: changes.More}
	parts := newDeletedParts(s.Catalog)
	for i, c := range changes.Items {
		list.Changes[i] = admin.TagChange{
			Number: c.Number, Time: c.Time, Account: redactAccountForAnonymous(r, c.By), Change: classifyChange(c), Repository: c.Repository,
			Tags: c.Tags, Tagged: c.Tagged, Digest: c.Digest, Before: c.Before,
			Final: s.isFinal(r, c), BeforeIs: parts.describeFate(c), Copy: c.IsCopy,
			PartOf: parts.findImage(c),
		}
	}
	return writeJSON(w, http.StatusOK, list)
}

// isFinal returns admin.TagChange.Final for a change.
func (s *server) isFinal(r *http.Request, c metadata.NameChange) bool {
	if c.Kind == metadata.BlobDeleted {
		return s.checkMirrorAllowsPush(c.Repository, auth.Push) != nil
	}
	return c.Before != "" && !s.acceptsTagOn(r.Context(), c.Repository, c.Before)
}

func classifyChange(c metadata.NameChange) string {
	switch {
	case c.Kind == metadata.ManifestDeleted:
		return admin.ChangeDeleted
	case c.Kind == metadata.BlobDeleted:
		return admin.ChangeBlobDeleted
	case c.Kind == metadata.TagRemoved:
		return admin.ChangeRemoved
	case c.Before != "":
		return admin.ChangeMoved
	}
	return admin.ChangeSet
}

// newRepositoryFilter returns a filter for the repositories that the sender may list and that match
// the optional repo pattern in the query, and the scope of that pattern.
func (s *server) newRepositoryFilter(w http.ResponseWriter, r *http.Request) (metadata.Scope, func(repo string) bool, error) {
	isVisible := func(string) bool { return true }
	if !requestStateFrom(r).isOperator {
		var err error
		if isVisible, err = s.Auth.Catalog(requestStateFrom(r).principal); err != nil {
			return metadata.Scope{}, nil, s.addAuthChallenge(w, r, err, auth.Scope{})
		}
	}
	scope, matches, err := s.parseRepositoryPattern(r)
	if err != nil {
		return scope, nil, err
	}
	return scope, func(repo string) bool { return matches(repo) && isVisible(repo) }, nil
}

// parseRepositoryPattern returns a scope and a filter for the optional repo pattern in the query. A short
// name such as docker.io/alpine also matches the repository that it stands for.
func (s *server) parseRepositoryPattern(r *http.Request) (scope metadata.Scope, matches func(repo string) bool, _ error) {
	text := r.URL.Query().Get("repo")
	if text == "" {
		return scope, func(string) bool { return true }, nil
	}
	pattern, err := oci.ParsePattern(text)
	if err != nil {
		return scope, nil, oci.ErrNameInvalid.Because("repo must be a name, or a pattern such as team/**: %v", err)
	}
	scope = metadata.NewScope(text)
	var resolved oci.Pattern
	if name, isMirrored := s.Mirror.Resolve("", text); isMirrored && !strings.HasPrefix(name, "*") { // HOST/** of the upstream * is not **
		resolved, _ = oci.ParsePattern(name) // an invalid one matches nothing
		scope = metadata.NewScope(text, name)
	}
	return scope, func(repo string) bool {
		name := oci.Components(repo)
		return pattern.Match(name) || resolved.Match(name)
	}, nil
}

// redactAccountForAnonymous returns account, or "" if the sender is anonymous. Anonymous clients
// must not learn account names.
func redactAccountForAnonymous(r *http.Request, account string) string {
	if state := requestStateFrom(r); state.principal.Anonymous() && !state.isOperator {
		return ""
	}
	return account
}

// withTagDetails returns an image's info with the tag's name, time and account filled in.
func withTagDetails(r *http.Request, info admin.TagInfo, tag metadata.TagDetails) admin.TagInfo {
	info.Tag, info.Set, info.Account = tag.Name, tag.Set, redactAccountForAnonymous(r, tag.By)
	info.AttachedTo = oci.AttachedTo(tag.Name)
	return info
}

// setTags handles PUT /flotilla/v1/tags?repo=&ref=&tag=. It points the tags at the manifest that ref
// resolves to.
func (s *server) setTags(w http.ResponseWriter, r *http.Request) error {
	tags, err := parseTagParams(r)
	if err != nil {
		return err
	}
	d, err := s.tagExistingManifest(r, tags)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.Tagged{Digest: d})
}

// tagExistingManifest sets tags on the manifest that r refers to, and returns its digest.
func (s *server) tagExistingManifest(r *http.Request, tags []string) (d digest.Digest, _ error) {
	repo := mux.Vars(r)["name"]
	state := requestStateFrom(r)
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return "", err
	}
	if len(tags) == 0 {
		return "", oci.ErrTagInvalid.Because("tag must name the tag to set")
	}
	err = s.publish(r, []string{repo}, func() (publication, error) {
		stored, err := s.Catalog.Manifest(r.Context(), repo, ref)
		if err == nil && stored.Body == nil && !state.lease.TryGrow(stored.Size*storedManifestByteWeight) {
			err = newOverloadError()
		}
		if err != nil {
			return publication{}, s.explainIfDeleted(err, repo, ref.Digest)
		}
		d = stored.Digest
		m, body, err := metadata.NewLoader(s.Catalog, repo, newBodyReader(s.Catalog, s.Blobs, repo))(r.Context(), d)
		if len(tags) == 1 && err == nil { // a tag that is put back is no new push
			err = s.Catalog.ViewTags(func(view *metadata.TagView) (err error) {
				state.tagsSet, err = view.DeletedTagTime(repo, tags[0], d)
				return err
			})
		}
		p := s.describeManifestPut(r, repo, m, body, tags)
		p.linkCached = func() error { return s.linkCachedImages(r, p.images) }
		if !state.tagsSet.IsZero() {
			p = s.keepAuthorOfDeletedTag(p)
		}
		return p, err
	})
	if err != nil {
		return "", err
	}
	state.auditAttrs = append(state.auditAttrs, slog.String("digest", d.String()), slog.Any("tags", tags))
	return d, nil
}

// keepAuthorOfDeletedTag makes p, which puts one deleted tag back, an undeletion. Only that keeps the account that has
// pushed the tag. If the tag has changed meanwhile, p sets it like any other.
func (s *server) keepAuthorOfDeletedTag(p publication) publication {
	target := p.tags[0]
	tag := metadata.TagDetails{Name: target.Tag, Digest: target.Digest, Set: target.Set}
	setTag := p.commit

	p.commit = func(ctx context.Context, placed time.Time, isImmutable tagPredicate) error {
		err := s.Catalog.Undelete(ctx, metadata.Undeletion{Repo: target.Repo, Tags: []metadata.TagDetails{tag}})
		if errors.Is(err, oci.ErrConflict) {
			return setTag(ctx, placed, isImmutable)
		}
		return err
	}
	return p
}
