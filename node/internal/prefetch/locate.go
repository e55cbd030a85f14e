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
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/peer"
	"github.com/flotilla-registry/flotilla/mesh"
	"github.com/flotilla-registry/flotilla/mesh/ring"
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
		Parts: list.parts, ExternalLayers: list.externalLayers, More: list.isTruncated,
	}
	l.probeEvicted(ctx, list, held)
	l.fillHolders(ctx, &location, held)
	if !l.cfg.isMirrored(repo) { // there, one copy is enough
		l.fillLacking(ctx, location.Parts, held)
	}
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
	externalLayers   []digest.Digest // of the image itself, not of its attachments
	isTruncated      bool            // a limit was reached, or a manifest could not be read
	skippedPlatforms bool            // the filter excluded an image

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
	l.listed = map[digest.Digest]bool{}
	l.stored = map[digest.Digest]admin.ImagePart{}
	l.maxManifests = MaxImageManifests
	var filter oci.WalkFilter
	if platform != nil {
		filter.Platforms = []v1.Platform{*platform}
	}
	if err := l.addTree(ctx, root.Digest, filter); err != nil {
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
		if failed := l.addTree(ctx, d, oci.WalkFilter{}); !oci.IsManifestUnknown(failed) {
			err = cmp.Or(err, failed)
		}
	}
	l.isTruncated = l.isTruncated || err != nil
}

// addTree lists root and those of its descendants that the filter selects.
func (l *partList) addTree(ctx context.Context, root digest.Digest, filter oci.WalkFilter) error {
	sizes := map[digest.Digest]int64{} // of the linked blobs; a manifest may state a wrong one
	found, err := oci.Check(oci.Walk(ctx, root, l.recordAndLoadManifest, filter), func(b oci.Descriptor) error {
		link, err := l.cfg.Catalog.BlobHere(l.repo, b.Digest)
		sizes[b.Digest] = link.Size
		return err
	})
	switch {
	case err == nil:
	case ctx.Err() != nil:
		return oci.ErrUnavailable.Wrap(context.Cause(ctx))
	case len(found.Present(oci.PartManifest)) == 0:
		return err
	default:
		l.isTruncated = true
		l.cfg.Log.Debug("a part of an image cannot be read", "digest", root, "error", err, "request", oci.RequestID(ctx))
	}
	l.skippedPlatforms = l.skippedPlatforms || found.HasOtherPlatforms
	var atUpstream []oci.Descriptor
	if len(found.Missing(oci.PartForeignLayer)) > 0 && l.cfg.isMirrored(l.repo) {
		diff, _ := l.cfg.Mirror.Diff(ctx, l.repo, root) // it reads the same manifests, whose errors are handled above
		atUpstream = diff.Unlinked
	}
	for _, p := range found.Parts {
		if p.Kind == oci.PartForeignLayer && slices.ContainsFunc(atUpstream, func(b oci.Descriptor) bool { return b.Digest == p.Digest }) {
			p.Kind = oci.PartLayer
		}
		if p.Kind == oci.PartManifest {
			l.addManifest(p)
		} else {
			l.addBlob(p, sizes[p.Digest])
		}
	}
	return nil
}

// recordAndLoadManifest notes the manifest d as stored, and loads it unless a limit is reached.
func (l *partList) recordAndLoadManifest(ctx context.Context, d digest.Digest) (oci.Manifest, []byte, error) {
	m, err := l.cfg.Catalog.ManifestHere(l.repo, d)
	if err != nil {
		return oci.Manifest{}, nil, err
	}
	part := admin.ImagePart{Kind: manifestKind(m.MediaType), Digest: d, Size: m.Size, State: admin.PartInLog}
	if m.Body == nil {
		part.State = admin.PartPlaced
	}
	l.stored[d] = part
	l.manifestBytes += m.Size
	if len(l.stored) > l.maxManifests || l.manifestBytes > maxManifestBytes {
		return oci.Manifest{}, nil, errTooManyManifests
	}
	return l.cfg.newLoader(l.repo)(ctx, d)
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

func (l *partList) addManifest(p oci.Part) {
	part, isStored := l.stored[p.Digest]
	if !isStored {
		if l.subject != "" { // a referrers tag may still list deleted artifacts
			return
		}
		part = admin.ImagePart{Kind: manifestKind(p.MediaType), Digest: p.Digest, Size: p.Size, State: l.missingState(p)}
	}
	part.Platform = oci.PlatformName(p.Platform)
	l.add(part)
}

// addBlob lists a config or a layer. A blob that the repository does not link counts as missing, so that
// nothing is revealed about other repositories. The exception is a mirrored repository, whose blobs need
// no links.
func (l *partList) addBlob(p oci.Part, linkedSize int64) {
	part := admin.ImagePart{Kind: "layer", Digest: p.Digest, Size: p.Size, State: admin.PartPlaced}
	if p.Kind == oci.PartConfig {
		part.Kind = "config"
	}
	switch {
	case p.State == oci.PartPresent:
		part.Size = linkedSize
	case p.Kind == oci.PartForeignLayer: // clients fetch it from elsewhere
		if l.subject == "" && len(l.externalLayers) < MaxImageParts {
			l.externalLayers = append(l.externalLayers, p.Digest)
		}
		return
	case !l.cfg.isMirrored(l.repo):
		part.State = l.missingState(p)
	}
	l.add(part)
}

// missingState returns the state of a part that is not present.
func (l *partList) missingState(p oci.Part) string {
	if l.isCurrent && p.State == oci.PartAbsent {
		return admin.PartAbsent
	}
	return admin.PartUnknown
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
	if oci.IsIndexType(mediaType) {
		return "index"
	}
	return "manifest"
}

// fillHolders adds to location the current names of the members that hold each part, and the
// totals for each zone.
func (l *Locator) fillHolders(ctx context.Context, location *admin.Whereabouts, held mesh.Whereabouts) {
	names := l.cfg.memberNames()
	zones := map[string]*admin.ZoneParts{}
	for _, name := range names {
		zones[name.Zone] = &admin.ZoneParts{Zone: name.Zone}
	}
	for _, id := range held.Silent {
		if name, isMember := names[id]; isMember {
			location.Silent = append(location.Silent, name)
			zones[name.Zone].Unsure = true
		}
	}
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
		p.Bucket = l.readBucketState(ctx, p.Digest)
		relieved := l.listRelievedZones(p.Digest)
		for zone, z := range zones {
			z.Of++
			slices.Sort(p.Holders[zone])
			switch {
			case len(p.Holders[zone]) > 0:
				z.Blobs++
			case !slices.Contains(relieved, zone):
				z.Missing += p.Size
			case p.Bucket == admin.BucketReadable:
				z.Blobs++
				z.InBucket++
			default:
				z.Missing += p.Size
				z.Why = reasonBucketFails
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

// fillLacking names the homes of each part that lack it. A full owner is named only if no other node can stand in.
func (l *Locator) fillLacking(ctx context.Context, parts []admin.ImagePart, held mesh.Whereabouts) {
	members := l.cfg.Members.Ring()
	place := func(d digest.Digest, stateOf func(ring.Node) ring.CopyState) ring.Placement {
		return members.PlaceWithBucket(d, l.listRelievedZones(d), stateOf)
	}
	isSilent := func(n ring.Node) bool { return slices.Contains(held.Silent, n.ID) }
	listLacking := func(d digest.Digest, homes []ring.Node) []ring.Node {
		return slices.DeleteFunc(homes, func(n ring.Node) bool { return isSilent(n) || slices.Contains(held.Holders[d], n.ID) })
	}
	var short []*admin.ImagePart
	var digests []digest.Digest
	for i, p := range parts {
		if p.State == admin.PartPlaced && len(listLacking(p.Digest, place(p.Digest, nil).Homes)) > 0 {
			short = append(short, &parts[i])
			digests = append(digests, p.Digest)
		}
	}
	if len(short) == 0 {
		return
	}
	isSkipped := func(n ring.Node) bool { return n.Weight == 0 || isSilent(n) }
	answers, _ := peer.Gather(ctx, members.Nodes(), isSkipped, 0, func(ctx context.Context, n ring.Node) ([]ring.CopyState, error) {
		return l.cfg.Blobs.CopyStates(ctx, n.ID, digests)
	})
	names := l.cfg.memberNames()
	for i, p := range short {
		states := map[string]ring.CopyState{}
		for _, a := range answers {
			states[a.Member.ID] = a.Value[i]
		}
		placement := place(p.Digest, func(n ring.Node) ring.CopyState { return states[n.ID] })
		irreplaceable := slices.DeleteFunc(placement.Refusing, func(n ring.Node) bool { return !placement.NeedsCopyOn(n) })
		for _, n := range listLacking(p.Digest, slices.Concat(placement.Homes, irreplaceable)) {
			if name, isMember := names[n.ID]; isMember {
				p.Lacking = append(p.Lacking, name.Name)
			}
		}
		slices.Sort(p.Lacking)
	}
}
