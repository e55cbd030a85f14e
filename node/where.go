package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Bounds on one request for the location of an image. Every level of nested indexes is one
// more manifest, so these bound their depth too.
const (
	maxImageParts     = 10_000
	maxImageManifests = 256
	maxImageBodies    = 64 << 20 // bytes of manifests that are parsed
	imagesAtOnce      = 4        // requests; others wait
	locateTime        = time.Minute
)

// Where returns which members hold the image that ref names in repo. It fails where a pull of
// the manifest would.
func (n *Node) Where(ctx context.Context, repo string, ref oci.Reference) (Whereabouts, error) {
	return n.WhereFor(ctx, repo, ref, nil)
}

// WhereFor implements api.Sites.
func (n *Node) WhereFor(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) (out Whereabouts, err error) {
	select {
	case n.locating <- struct{}{}:
		defer func() { <-n.locating }()
	case <-ctx.Done():
		return out, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	ctx, cancel := context.WithTimeout(ctx, locateTime)
	defer cancel()
	top, err := n.catalog.Manifest(ctx, repo, ref)
	if err != nil {
		return out, err
	}
	w := &imageWalk{n: n, repo: repo, platform: platform, seen: map[digest.Digest]bool{}}
	w.proven = w.prove(ctx)
	if err := w.manifest(ctx, top, ""); err != nil {
		return out, err
	}
	if w.others && !slices.ContainsFunc(w.parts, func(p ImagePart) bool { return p.Platform != "" }) {
		return out, oci.ErrNotFound.Because("the index has no image for %s", oci.PlatformName(platform))
	}
	held, err := n.blobs.Where(ctx, w.placed())
	if err != nil {
		return out, err
	}
	out = Whereabouts{
		Repository: repo, Reference: ref.String(), Digest: top.Digest, Degraded: top.Degraded, Age: top.Age,
		Parts: w.parts, More: w.more,
	}
	n.locate(&out, held)
	return out, nil
}

// imageWalk lists the parts of one image.
type imageWalk struct {
	n         *Node
	repo      string
	platform  *v1.Platform // nil: all
	others    bool         // images for other platforms were left out
	proven    bool         // this node's metadata is current: what it lacks is absent
	seen      map[digest.Digest]bool
	parts     []ImagePart
	manifests int
	bodies    int64
	more      bool
}

// proofTime is how long a walk waits for the proof that this node's metadata is current. It
// lists what is there without that too.
const proofTime = 2 * time.Second

func (w *imageWalk) prove(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, proofTime)
	defer cancel()
	return w.n.catalog.Sync(ctx) == nil
}

// lacking is the state of a part that this node's metadata lacks.
func (w *imageWalk) lacking(err error) string {
	missed := errors.Is(err, oci.ErrBlobUnknown) || errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown)
	if w.proven && missed {
		return PartAbsent
	}
	return PartUnknown
}

// add lists p, unless it is listed already or there are too many.
func (w *imageWalk) add(p ImagePart) bool {
	switch {
	case w.seen[p.Digest]:
		return false
	case len(w.parts) == maxImageParts:
		w.more = true
		return false
	}
	w.seen[p.Digest] = true
	w.parts = append(w.parts, p)
	return true
}

// placed returns the parts that lie on members' disks.
func (w *imageWalk) placed() (ds []digest.Digest) {
	for _, p := range w.parts {
		if p.State == PartPlaced {
			ds = append(ds, p.Digest)
		}
	}
	return ds
}

// manifest lists m and then all that it names. It fails only where the first manifest cannot
// be read.
func (w *imageWalk) manifest(ctx context.Context, m metadata.Manifest, platform string) error {
	part := ImagePart{Kind: kindOf(m.MediaType), Digest: m.Digest, Size: m.Size, Platform: platform, State: PartInLog}
	if m.Body == nil {
		part.State = PartPlaced
	}
	first := len(w.parts) == 0
	if !w.add(part) {
		return nil
	}
	w.manifests++
	w.bodies += m.Size
	if w.manifests > maxImageManifests || w.bodies > maxImageBodies {
		w.more = true
		return nil
	}
	body, err := w.body(ctx, m)
	var parsed oci.Manifest
	if err == nil {
		parsed, err = oci.ParseManifest(m.MediaType, m.Digest, body)
	}
	if err != nil {
		w.more = true
		if first {
			return err
		}
		w.n.log.Debug("a manifest of an image cannot be read", "digest", m.Digest, "error", err, "request", oci.RequestID(ctx))
		return nil
	}
	w.blobs(parsed.Blobs)
	for _, l := range parsed.Optional {
		w.linked(l) // where it is absent, clients fetch it from elsewhere
	}
	platforms := platformsOf(body, parsed)
	for _, c := range parsed.Children {
		if err := ctx.Err(); err != nil {
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		}
		if p, ok := oci.ParsePlatform(platforms[c.Digest]); ok && w.platform != nil && !oci.PlatformFits(*w.platform, &p) {
			w.others = true
			continue
		}
		child, err := w.n.catalog.ManifestHere(w.repo, c.Digest)
		if err != nil {
			if !w.linked(c) { // a build cache lists layers where others list manifests
				w.add(ImagePart{Kind: kindOf(c.MediaType), Digest: c.Digest, Size: c.Size, Platform: platforms[c.Digest], State: w.lacking(err)})
			}
			continue
		}
		if err := w.manifest(ctx, child, platforms[c.Digest]); err != nil {
			return err
		}
	}
	return nil
}

// blobs lists the config and the layers of an image. It says nothing about blobs that the
// repository does not link.
func (w *imageWalk) blobs(ds []oci.Descriptor) {
	for i, d := range ds {
		part := ImagePart{Kind: "layer", Digest: d.Digest, Size: d.Size, State: PartPlaced}
		if i == 0 {
			part.Kind = "config"
		}
		if link, err := w.n.catalog.BlobHere(w.repo, d.Digest); err == nil {
			part.Size = link.Size
		} else if _, mirrored := w.n.mirror.Resolve("", w.repo); !mirrored { // whose blobs need no links
			part.State = w.lacking(err)
		}
		w.add(part)
	}
}

// linked lists a blob that an image names and that need not be there, if the
// repository links it.
func (w *imageWalk) linked(d oci.Descriptor) bool {
	link, err := w.n.catalog.BlobHere(w.repo, d.Digest)
	if err == nil {
		w.add(ImagePart{Kind: "layer", Digest: d.Digest, Size: link.Size, State: PartPlaced})
	}
	return err == nil
}

// body returns the bytes of m: a large one may come from another node.
func (w *imageWalk) body(ctx context.Context, m metadata.Manifest) ([]byte, error) {
	if m.Body != nil {
		return m.Body, nil
	}
	return w.n.readManifest(ctx, m.Digest)
}

// readManifest reads a manifest that is placed as a blob.
func (n *Node) readManifest(ctx context.Context, d digest.Digest) ([]byte, error) {
	f, size, err := n.blobs.Open(ctx, d)
	if err != nil {
		return nil, err
	}
	free := context.AfterFunc(ctx, func() { _ = f.Close() }) // frees a Read that waits
	defer func() {
		if free() {
			_ = f.Close()
		}
	}()
	return io.ReadAll(io.LimitReader(f, min(size, oci.MaxManifest)))
}

// kindOf returns the usual name of a manifest of this type.
func kindOf(mediaType string) string {
	if mediaType == oci.TypeIndex || mediaType == oci.TypeDockerList {
		return "index"
	}
	return "manifest"
}

// platformsOf returns the platforms that an index gives for its manifests; image-spec, "Image
// Index", platform.
func platformsOf(body []byte, m oci.Manifest) map[digest.Digest]string {
	if len(m.Children) == 0 {
		return nil
	}
	var index v1.Index
	if json.Unmarshal(body, &index) != nil { // a platform of another form: the list is still valid
		return nil
	}
	platforms := make(map[digest.Digest]string, len(m.Children))
	for _, c := range index.Manifests {
		if name := oci.PlatformName(c.Platform); name != "" {
			platforms[c.Digest] = name
		}
	}
	return platforms
}

// locate fills in which members hold the parts, by their current names, and the sums for each
// zone.
func (n *Node) locate(out *Whereabouts, held mesh.Whereabouts) {
	names, zones := n.nodeNames(), map[string]*ZoneParts{}
	for _, name := range names {
		zones[name.Zone] = &ZoneParts{Zone: name.Zone}
	}
	for _, id := range held.Silent {
		if name, known := names[id]; known {
			out.Silent = append(out.Silent, name)
			zones[name.Zone].Unsure = true
		}
	}
	r := n.members.Ring()
	_, mirrored := n.mirror.Resolve("", out.Repository) // one copy is enough
	for i := range out.Parts {
		p := &out.Parts[i]
		if p.State != PartPlaced {
			continue
		}
		holders := held.Holders[p.Digest]
		p.Holders = map[string][]string{}
		for _, id := range holders {
			if name, known := names[id]; known {
				p.Holders[name.Zone] = append(p.Holders[name.Zone], name.Name)
			}
		}
		for _, o := range r.Owners(p.Digest) {
			if name, known := names[o.ID]; known && !mirrored && !slices.Contains(holders, o.ID) && !slices.Contains(held.Silent, o.ID) {
				p.Lacking = append(p.Lacking, name.Name)
			}
		}
		slices.Sort(p.Lacking)
		for zone, z := range zones {
			z.Of++
			if slices.Sort(p.Holders[zone]); len(p.Holders[zone]) > 0 {
				z.Blobs++
			} else {
				z.Missing += p.Size
			}
		}
	}
	out.Zones = []ZoneParts{}
	for _, z := range zones {
		out.Zones = append(out.Zones, *z)
	}
	slices.SortFunc(out.Zones, func(a, b ZoneParts) int { return cmp.Compare(a.Zone, b.Zone) })
	slices.SortFunc(out.Silent, func(a, b NodeName) int { return cmp.Compare(a.Name, b.Name) })
}
