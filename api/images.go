package api

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/gorilla/mux"
	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// One answer describes at most maxDescribed images, and ends after one with which it has
// looked at maxLooked manifests: these take some 30 µs each.
const (
	maxDescribed = 1000
	maxLooked    = 5000
)

// listImages answers GET /flotilla/v1/images?repo=PATTERN&n=&last=.
func (s *server) listImages(w http.ResponseWriter, r *http.Request) error {
	// In a refusal too: commands find out without credentials whether two hosts are one mesh.
	w.Header().Set("Flotilla-Mesh-Id", s.Catalog.Cluster().ID)
	if public := s.Auth.PublicURL(); public != "" {
		w.Header().Set("Flotilla-Public-Url", public)
	}
	p, err := page(r, oci.CheckName)
	if err != nil {
		return err
	}
	sees, err := s.seen(w, r)
	if err != nil {
		return err
	}
	repos, err := s.Catalog.Summaries(r.Context(), described(p), sees)
	if err != nil {
		return err
	}
	warnAge(w, repos.Freshness)
	list := admin.ImageList{Images: []admin.ImageSummary{}, More: repos.More}
	looked := 0
	for _, one := range repos.Items {
		if looked >= maxLooked {
			list.More = true
			break
		}
		image := admin.ImageSummary{Repository: one.Name, Tags: one.Tags}
		if one.Tags > 0 {
			info, n := s.describe(one.Name, one.Newest.Digest)
			tag := ofTag(r, info, one.Newest)
			image.Newest = &tag
			looked += n
		}
		list.Images = append(list.Images, image)
	}
	return writeJSON(w, http.StatusOK, list)
}

// tagDetails answers GET /flotilla/v1/tags?repo=&n=&last=, in byte order.
func (s *server) tagDetails(w http.ResponseWriter, r *http.Request) error {
	repo := mux.Vars(r)["name"]
	if ref := r.URL.Query().Get("ref"); ref != "" {
		return s.outline(w, r, repo, ref)
	}
	p, err := page(r, oci.CheckTag)
	if err != nil {
		return err
	}
	tags, err := s.Catalog.TagDetails(r.Context(), repo, described(p))
	if err != nil {
		return err
	}
	warnAge(w, tags.Freshness)
	list := admin.TagList{Repository: repo, Tags: []admin.TagInfo{}, More: tags.More}
	known := map[digest.Digest]admin.TagInfo{} // many tags may name one image
	looked := 0
	for _, tag := range tags.Items {
		if looked >= maxLooked {
			list.More = true
			break
		}
		same, ok := known[tag.Digest]
		if !ok {
			n := 0
			same, n = s.describe(repo, tag.Digest)
			known[tag.Digest] = same
			looked += n
		}
		list.Tags = append(list.Tags, ofTag(r, same, tag))
	}
	return writeJSON(w, http.StatusOK, list)
}

// outline answers GET /flotilla/v1/tags?repo=&ref=, where a digest may be short.
func (s *server) outline(w http.ResponseWriter, r *http.Request, repo, ref string) error {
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
	info, _ := s.describe(repo, o.Digest)
	out := admin.ImageOutline{Digest: o.Digest, Size: info.Size, Tags: o.Tags, Children: o.Children, Immutable: s.immutableTags(repo, o.Tags)}
	for _, index := range o.Indexes {
		out.Indexes = append(out.Indexes, admin.ImageOutline{Digest: index.Digest, Tags: index.Tags})
	}
	return writeJSON(w, http.StatusOK, out)
}

func described(p metadata.Page) metadata.Page {
	if p.N < 0 || p.N > maxDescribed {
		p.N = maxDescribed
	}
	return p
}

// history answers GET /flotilla/v1/history?repo=PATTERN&tag=&n=&before=.
func (s *server) history(w http.ResponseWriter, r *http.Request) error {
	p, err := page(r, func(string) error { return nil })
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
	sees, err := s.seen(w, r)
	if err != nil {
		return err
	}
	tag := q.Get("tag")
	changes, err := s.Catalog.History(r.Context(), before, p.N, func(repo string, tags []string) bool {
		return (tag == "" || slices.Contains(tags, tag)) && sees(repo)
	})
	if err != nil {
		return err
	}
	warnAge(w, changes.Freshness)
	list := admin.HistoryList{Changes: make([]admin.TagChange, len(changes.Items)), More: changes.More}
	for i, c := range changes.Items {
		list.Changes[i] = admin.TagChange{
			Number: c.Number, Time: c.Time, Account: shownTo(r, c.By), Change: kindOfChange(c), Repository: c.Repository,
			Tags: c.Tags, Tagged: c.Tagged, Digest: c.Digest, Before: c.Before,
		}
	}
	return writeJSON(w, http.StatusOK, list)
}

func kindOfChange(c metadata.NameChange) string {
	switch {
	case c.Kind == metadata.ManifestDeleted:
		return admin.ChangeDeleted
	case c.Kind == metadata.TagRemoved:
		return admin.ChangeRemoved
	case c.Before != "":
		return admin.ChangeMoved
	}
	return admin.ChangeSet
}

// seen returns which repositories the sender of r may list, of those that the pattern
// in the query matches.
func (s *server) seen(w http.ResponseWriter, r *http.Request) (func(repo string) bool, error) {
	sees := func(string) bool { return true }
	if !visitOf(r).operator {
		var err error
		if sees, err = s.Auth.Catalog(visitOf(r).who); err != nil {
			return nil, s.challenge(w, r, err, auth.Scope{})
		}
	}
	text := r.URL.Query().Get("repo")
	if text == "" {
		return sees, nil
	}
	pattern, err := oci.ParsePattern(text)
	if err != nil {
		return nil, oci.ErrNameInvalid.Because("repo must be a name, or a pattern such as team/**: %v", err)
	}
	return func(repo string) bool { return pattern.Match(oci.Components(repo)) && sees(repo) }, nil
}

// shownTo returns the name of an account as the sender of r may see it: who has no
// account does not learn those of others.
func shownTo(r *http.Request, account string) string {
	if v := visitOf(r); v.who.Anonymous() && !v.operator {
		return ""
	}
	return account
}

// contents is what a manifest says of sizes and platforms, and no more: a list has many.
type contents struct {
	Config    content   `json:"config"`
	Layers    []content `json:"layers"`
	Manifests []content `json:"manifests"`
}

type content struct {
	Digest   digest.Digest `json:"digest"`
	Size     int64         `json:"size"`
	Platform *v1.Platform  `json:"platform"`
}

// ofTag adds to what is known of an image what is known of a tag on it.
func ofTag(r *http.Request, info admin.TagInfo, tag metadata.TagDetails) admin.TagInfo {
	info.Tag, info.Set, info.Account = tag.Name, tag.Set, shownTo(r, tag.By)
	return info
}

// describe returns the size and the platforms of an image, by the manifests that this
// node has with the names, and how many of these it has looked at.
func (s *server) describe(repo string, d digest.Digest) (info admin.TagInfo, looked int) {
	info.Digest = d
	var top contents
	size, ok := s.contents(repo, d, &top)
	if !ok {
		return info, 1
	}
	sizes := map[digest.Digest]int64{d: size}
	add := func(c contents) {
		for _, part := range append(c.Layers, c.Config) {
			sizes[part.Digest] = max(0, part.Size)
		}
	}
	add(top)
	children := top.Manifests[:min(len(top.Manifests), maxChildren)]
	for _, child := range children {
		var c contents
		if size, ok := s.contents(repo, child.Digest, &c); ok {
			sizes[child.Digest] = size
			add(c)
		}
		if name := oci.PlatformName(child.Platform); name != "" && name != admin.AttestationPlatform && !slices.Contains(info.Platforms, name) {
			info.Platforms = append(info.Platforms, name)
		}
	}
	for _, size := range sizes {
		info.Size += size
	}
	return info, 1 + len(children)
}

// maxChildren is how many images of an index count towards its size.
const maxChildren = 100

// contents reads a manifest that is here with the names, and returns its own size.
func (s *server) contents(repo string, d digest.Digest, c *contents) (size int64, ok bool) {
	m, err := s.Catalog.ManifestHere(repo, d)
	if err != nil || m.Body == nil {
		return 0, false
	}
	return m.Size, json.Unmarshal(m.Body, c) == nil
}

// setTags answers PUT /flotilla/v1/tags?repo=&ref=&tag=: the tags name from now on
// what ref does.
func (s *server) setTags(w http.ResponseWriter, r *http.Request) error {
	tags, err := tagParameters(r)
	if err != nil {
		return err
	}
	d, err := s.tagAgain(r, tags)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.Tagged{Digest: d})
}

// tagAgain sets tags on the manifest that r refers to, and returns its digest. The
// sender of r may.
func (s *server) tagAgain(r *http.Request, tags []string) (digest.Digest, error) {
	repo := mux.Vars(r)["name"]
	if s.mirrored(repo) { // the mesh's secret is no way around this
		if err := s.Mirror.Pushes(repo); err != nil {
			return "", err
		}
	}
	ref, err := oci.ParseReference(mux.Vars(r)["reference"])
	if err != nil {
		return "", err
	}
	if len(tags) == 0 {
		return "", oci.ErrTagInvalid.Because("tag must name the tag to set")
	}
	if err := s.Room(); err != nil {
		return "", err
	}
	stored, err := s.Catalog.Manifest(r.Context(), repo, ref)
	if err != nil {
		return "", err
	}
	body, done, err := s.storedBody(r, stored)
	defer done()
	if err != nil {
		return "", err
	}
	m, err := oci.ParseManifest(stored.MediaType, stored.Digest, body)
	if err != nil {
		return "", err
	}
	if err := s.storeManifest(r, m, body, tags); err != nil {
		return "", err
	}
	v := visitOf(r)
	v.done = append(v.done, slog.String("digest", m.Digest.String()), slog.Any("tags", tags))
	return m.Digest, nil
}

// storedBody returns the bytes of a stored manifest. The caller calls done when they
// may be forgotten.
func (s *server) storedBody(r *http.Request, m metadata.Manifest) (body []byte, done func(), err error) {
	done = func() {}
	if m.Body != nil {
		return m.Body, done, nil
	}
	if done, err = s.enterLarge(visitOf(r).name); err != nil {
		return nil, done, err
	}
	content, size, err := s.openSized(r.Context(), m.Digest, m.Size, s.Blobs.Open)
	if err != nil {
		return nil, done, err
	}
	var b bytes.Buffer
	_, err = io.Copy(&b, io.LimitReader(content, min(size, oci.MaxManifest)))
	return b.Bytes(), done, cmp.Or(err, content.Close())
}
