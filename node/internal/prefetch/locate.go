package prefetch

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/metadata"
)

// Limits on one request for the location of an image. Beyond them, the answer has More set.
// Attachments may add maxAttachments manifests.
const (
	MaxImageParts     = 10_000
	MaxImageManifests = 256      // that are parsed; this also bounds the depth of nested indexes
	maxManifestBytes  = 64 << 20 // total size of the parsed manifests
)

const (
	maxParallelLocates = 4 // further requests wait
	locateTimeout      = time.Minute
	// catchUpTimeout is how long a request waits for this replica to catch up with the leader.
	// After that it still lists the parts, but cannot prove that one is absent.
	catchUpTimeout = 2 * time.Second
)

// Locator reports which members hold the parts of an image.
type Locator struct {
	cfg    Config
	slots  chan struct{} // semaphore for maxParallelLocates
	recent locationCache
}

// NewLocator returns a Locator with an empty cache.
func NewLocator(cfg Config) *Locator {
	return &Locator{cfg: cfg, slots: make(chan struct{}, maxParallelLocates)}
}

// Where returns which members hold the image that ref names in repo. It fails if a pull of the
// manifest would.
func (l *Locator) Where(ctx context.Context, repo string, ref oci.Reference) (admin.Whereabouts, error) {
	return l.WhereFor(ctx, repo, ref, nil)
}

// WhereFor implements api.Sites.
func (l *Locator) WhereFor(ctx context.Context, repo string, ref oci.Reference, platform *v1.Platform) (location admin.Whereabouts, err error) {
	select {
	case l.slots <- struct{}{}:
		defer func() { <-l.slots }()
	case <-ctx.Done():
		return location, oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	root, err := l.cfg.Catalog.Manifest(ctx, repo, ref)
	if err != nil {
		return location, err
	}
	list := &partList{cfg: &l.cfg, repo: repo, isCurrent: l.catchUp(ctx)}
	if err := list.addImage(ctx, root, platform); err != nil {
		return location, err
	}
	if list.skippedPlatforms && !slices.ContainsFunc(list.parts, func(p admin.ImagePart) bool { return p.Platform != "" }) {
		return location, oci.ErrNotFound.Because("the index has no image for %s", oci.PlatformName(platform))
	}
	held, err := l.cfg.Blobs.Where(ctx, list.placedDigests())
	if err != nil {
		return location, err
	}
	location = admin.Whereabouts{
		Repository: repo, Reference: ref.String(), Digest: root.Digest, Degraded: root.Degraded, Age: root.Age,
		Parts: list.parts, More: list.isTruncated,
	}
	l.fillHolders(&location, held)
	return location, nil
}

// catchUp reports whether this replica caught up with the leader within catchUpTimeout.
func (l *Locator) catchUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	return l.cfg.Catalog.Sync(ctx) == nil
}

// partList collects the manifests and blobs of one image, each once, in the order of oci.Walk.
type partList struct {
	cfg       *Config
	repo      string
	isCurrent bool // the replica has caught up, so a part that it lacks is absent

	parts            []admin.ImagePart
	isTruncated      bool // a limit was reached, or a manifest could not be read
	skippedPlatforms bool // the filter excluded an image

	listed        map[digest.Digest]bool
	stored        map[digest.Digest]admin.ImagePart // the manifests that were found in the repository
	manifestBytes int64
	maxManifests  int           // limit on stored
	subject       digest.Digest // the manifest whose attachments are being added, if any
}

var errTooManyManifests = errors.New("the image has too many manifests")

// addImage adds root and everything that it references to the list, and then their attachments. A nil
// platform selects all platforms. It fails only if root cannot be read or ctx ends.
func (l *partList) addImage(ctx context.Context, root metadata.Manifest, platform *v1.Platform) error {
	l.listed, l.stored, l.maxManifests = map[digest.Digest]bool{}, map[digest.Digest]admin.ImagePart{}, MaxImageManifests
	var filter oci.WalkFilter
	if platform != nil {
		filter.Platforms = []v1.Platform{*platform}
	}
	if err := l.addTree(ctx, root, filter); err != nil {
		return err
	}
	l.maxManifests += maxAttachments
	for i := 0; i < len(l.parts) && !l.isTruncated; i++ { // the list grows by the attachments
		if _, isStored := l.stored[l.parts[i].Digest]; isStored {
			l.addAttachments(ctx, l.parts[i].Digest)
		}
	}
	if ctx.Err() != nil {
		return oci.ErrUnavailable.Wrap(context.Cause(ctx))
	}
	return nil
}

// addAttachments lists the manifests that are attached to subject, with their blobs.
func (l *partList) addAttachments(ctx context.Context, subject digest.Digest) {
	l.subject = subject
	attached, err := l.cfg.Catalog.Attachments(l.repo, subject)
	for _, d := range attached {
		if l.listed[d] || l.isTruncated {
			continue
		}
		m, failed := l.cfg.Catalog.ManifestHere(l.repo, d)
		if failed == nil {
			failed = l.addTree(ctx, m, oci.WalkFilter{})
		}
		if !isNotStored(failed) {
			err = cmp.Or(err, failed)
		}
	}
	l.isTruncated = l.isTruncated || err != nil
}

// addTree lists root and those of its descendants that the filter selects.
func (l *partList) addTree(ctx context.Context, root metadata.Manifest, filter oci.WalkFilter) error {
	load := func(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
		if d == root.Digest {
			return l.recordAndParseManifest(ctx, root)
		}
		m, err := l.cfg.Catalog.ManifestHere(l.repo, d)
		if err != nil {
			return oci.Manifest{}, nil, err
		}
		return l.recordAndParseManifest(ctx, m)
	}
	for v, err := range oci.Walk(ctx, root.Digest, load, filter) {
		part, isStored := l.stored[v.Digest]
		part.Platform = oci.PlatformName(v.Platform)
		switch {
		case err != nil && ctx.Err() != nil:
			return oci.ErrUnavailable.Wrap(context.Cause(ctx))
		case err != nil && v.Digest == root.Digest:
			return err
		case v.State == oci.VisitOtherPlatform:
			l.skippedPlatforms = true
		case errors.Is(err, oci.ErrUnsupported): // the limit of Walk
			l.isTruncated = true
		case isStored && v.State == oci.VisitMissing:
			l.add(part)
			l.isTruncated = true
			l.cfg.Log.Debug("a manifest of an image cannot be read", "digest", v.Digest, "error", err, "request", oci.RequestID(ctx))
		case isStored:
			l.add(part)
			l.addBlobs(v)
		case l.addIfLinked(v.Descriptor): // an entry without a media type may be a blob
		case l.subject != "": // a referrers tag may still list deleted artifacts
		default:
			state := l.missingState(cmp.Or(err, error(oci.ErrManifestUnknown)))
			l.add(admin.ImagePart{Kind: manifestKind(v.MediaType), Digest: v.Digest, Size: v.Size, Platform: part.Platform, State: state})
		}
	}
	return nil
}

// recordAndParseManifest notes m as stored, and parses it unless a limit is reached.
func (l *partList) recordAndParseManifest(ctx context.Context, m metadata.Manifest) (parsed oci.Manifest, body []byte, err error) {
	part := admin.ImagePart{Kind: manifestKind(m.MediaType), Digest: m.Digest, Size: m.Size, State: admin.PartInLog}
	if m.Body == nil {
		part.State = admin.PartPlaced
	}
	l.stored[m.Digest] = part
	if l.manifestBytes += m.Size; len(l.stored) > l.maxManifests || l.manifestBytes > maxManifestBytes {
		return parsed, nil, errTooManyManifests
	}
	return l.cfg.readAndParseManifest(ctx, m)
}

// add lists p, unless it is listed already or the list is full.
func (l *partList) add(p admin.ImagePart) {
	switch {
	case l.listed[p.Digest]:
	case len(l.parts) == MaxImageParts:
		l.isTruncated = true
	default:
		l.listed[p.Digest], p.AttachedTo = true, l.subject
		l.parts = append(l.parts, p)
	}
}

// addBlobs lists the config and the layers of a manifest. A blob that the repository does not link
// counts as missing, so that nothing is revealed about other repositories. The exception is a
// mirrored repository, whose blobs need no links.
func (l *partList) addBlobs(v oci.Visit) {
	for i, b := range v.Blobs {
		part := admin.ImagePart{Kind: "layer", Digest: b.Digest, Size: b.Size, State: admin.PartPlaced}
		if i == 0 && len(v.Manifest.Blobs) > 0 {
			part.Kind = "config"
		}
		if link, err := l.cfg.Catalog.BlobHere(l.repo, b.Digest); err == nil {
			part.Size = link.Size
		} else if !l.cfg.isMirrored(l.repo) {
			part.State = l.missingState(err)
		}
		l.add(part)
	}
	for _, foreign := range v.Manifest.Optional {
		l.addIfLinked(foreign) // otherwise clients fetch it from elsewhere
	}
}

// addIfLinked lists a blob as a layer if the repository links it, and reports whether it does.
func (l *partList) addIfLinked(b oci.Descriptor) bool {
	link, err := l.cfg.Catalog.BlobHere(l.repo, b.Digest)
	if err == nil {
		l.add(admin.ImagePart{Kind: "layer", Digest: b.Digest, Size: link.Size, State: admin.PartPlaced})
	}
	return err == nil
}

// missingState returns the state of a part whose lookup failed with err.
func (l *partList) missingState(err error) string {
	if l.isCurrent && (isNotStored(err) || errors.Is(err, oci.ErrBlobUnknown)) {
		return admin.PartAbsent
	}
	return admin.PartUnknown
}

// isNotStored reports whether err says that a manifest or its repository does not exist.
func isNotStored(err error) bool {
	return errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown)
}

// placedDigests returns the digests of the parts that are stored on members' disks.
func (l *partList) placedDigests() (digests []digest.Digest) {
	for _, p := range l.parts {
		if p.State == admin.PartPlaced {
			digests = append(digests, p.Digest)
		}
	}
	return digests
}

// manifestKind returns the Kind of an ImagePart for a manifest's media type.
func manifestKind(mediaType string) string {
	if mediaType == oci.TypeIndex || mediaType == oci.TypeDockerList {
		return "index"
	}
	return "manifest"
}

// fillHolders adds to location the current names of the members that hold each part, and the
// totals for each zone.
func (l *Locator) fillHolders(location *admin.Whereabouts, held mesh.Whereabouts) {
	names, zones := l.cfg.memberNames(), map[string]*admin.ZoneParts{}
	for _, name := range names {
		zones[name.Zone] = &admin.ZoneParts{Zone: name.Zone}
	}
	for _, id := range held.Silent {
		if name, isMember := names[id]; isMember {
			location.Silent = append(location.Silent, name)
			zones[name.Zone].Unsure = true
		}
	}
	ring := l.cfg.Members.Ring()
	isMirrored := l.cfg.isMirrored(location.Repository) // one copy is enough, so no owner lacks one
	for i := range location.Parts {
		p := &location.Parts[i]
		if p.IsMissingBlob() {
			for _, z := range zones {
				z.Of, z.Missing = z.Of+1, z.Missing+max(p.Size, 0)
			}
		}
		if p.State != admin.PartPlaced {
			continue
		}
		holders := held.Holders[p.Digest]
		p.Holders = map[string][]string{}
		for _, id := range holders {
			if name, isMember := names[id]; isMember {
				p.Holders[name.Zone] = append(p.Holders[name.Zone], name.Name)
			}
		}
		for _, owner := range ring.Owners(p.Digest) {
			if name, isMember := names[owner.ID]; isMember && !isMirrored && !slices.Contains(holders, owner.ID) && !slices.Contains(held.Silent, owner.ID) {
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
	location.Zones = []admin.ZoneParts{}
	for _, z := range zones {
		location.Zones = append(location.Zones, *z)
	}
	slices.SortFunc(location.Zones, func(a, b admin.ZoneParts) int { return cmp.Compare(a.Zone, b.Zone) })
	slices.SortFunc(location.Silent, func(a, b admin.NodeName) int { return cmp.Compare(a.Name, b.Name) })
}
