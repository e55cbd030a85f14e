package edge

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
	"github.com/flotilla-registry/flotilla/node/mirror"
)

// Catalog is the metadata that an Applier reads and writes. metadata.Catalog implements it.
// A write returns once this node has applied it.
type Catalog interface {
	Sync(ctx context.Context) error
	TagHere(repo, tag string) (metadata.TagDetails, error)
	ManifestHere(repo string, d digest.Digest) (metadata.Manifest, error)
	ViewTags(fn func(*metadata.TagView) error) error
	Parts(repo string, d digest.Digest, fn func(blobs []digest.Digest) error) (whole bool, err error)
	NamedBy(repo string, d digest.Digest) ([]digest.Digest, error)
	Linking(d digest.Digest, after string, n int) ([]string, error)

	SetTags(ctx context.Context, targets []metadata.TagTarget) error
	DeleteTag(ctx context.Context, repo, tag string) (everywhere bool, err error)
	DeleteTagged(ctx context.Context, repo string, d digest.Digest, tags []string) (everywhere bool, err error)
	UnlinkBlob(ctx context.Context, repo string, d digest.Digest) (everywhere bool, err error)
}

// Copier brings the parts of images into the mesh. mirror.ListCopier takes them from the centre, and
// mirror.MeshCopier from what the mesh has.
type Copier interface {
	Diff(ctx context.Context, repo string, root digest.Digest, platforms []v1.Platform) (mirror.ListedDiff, error)
	Referrers(ctx context.Context, repo string, subject digest.Digest) ([]oci.Descriptor, error)
	CopyBlob(ctx context.Context, repo string, b oci.Descriptor) error
}

// Blocks knows all blocks in force, which include those of LedgerStore.ListBlocks. block.Service implements it.
type Blocks interface {
	CountBlocks() int
	CheckManifest(repo string, d digest.Digest) error
	RelayBlocks(ctx context.Context)
	AreBlocksConfirmed(ctx context.Context) bool
}

// ApplierConfig holds what an Applier needs from its node. A field is required unless it is called optional.
type ApplierConfig struct {
	Catalog Catalog
	Ledger  *LedgerStore
	Mesh    Copier // uses only what the mesh has
	Blocks  Blocks // optional
	// ReadManifest reads a manifest that is stored as a blob.
	ReadManifest func(context.Context, digest.Digest) ([]byte, error)
	// Immutable reports whether the access policy keeps a tag from being moved or removed.
	Immutable func(repo, tag string) bool
	// CheckFromCentre returns an error for a repository that polled lists must not change, such as one of
	// the site's own. It is optional.
	CheckFromCentre func(repo string) error
	// Confirm returns once an image is as durable as a pushed one; see api.ConfirmImage. It is optional.
	Confirm func(ctx context.Context, repo string, d digest.Digest, filter oci.WalkFilter) error
	// Purge deletes the blobs that nothing names on all members at once, and returns the bytes freed.
	Purge func(context.Context) int64
	// FindLost returns those of the blobs that no member has, although all have answered. It is optional.
	FindLost func(context.Context, []digest.Digest) (map[digest.Digest]bool, error)
	// Protection says which tags and images stay although no list has them any more.
	Protection *deletion.Source
	// CollectPulls has all members record their pulls, and returns those that did not. It is optional.
	CollectPulls func(context.Context) (unreachable []string, err error)
	Now          func() time.Time
	Log          *slog.Logger
}

// Applier makes the mesh's tags follow site lists, whether they come from a poll or from a bundle. It
// works on every mesh, and is safe for concurrent use.
type Applier struct {
	cfg ApplierConfig
	// deleting is held exclusively while images are deleted, and shared from the last check of an image
	// until its tag is set.
	deleting lock.Mutex
}

// NewApplier returns an Applier.
func NewApplier(cfg ApplierConfig) *Applier { return &Applier{cfg: cfg} }

// ApplyOptions says how a list is applied.
type ApplyOptions struct {
	// Offline completes images from the manifests that their repositories have, and from any blob in
	// the mesh, which it links. Without it, the list is stored for the site's poller to copy, and only
	// the tags switch whose images are complete already.
	Offline bool
	// AllowOlder accepts a list that is older than the newest, and releases any hold.
	AllowOlder bool
	// DryRun changes nothing. It reports what happens if every image can be completed.
	DryRun bool
	// Scope names the series of lists that this one continues: "" for the site's own, or the
	// result of FindScope. A list removes only tags that its series has set.
	Scope string
	// IsBase keeps the list's images beyond droppedTTL, until the next such list of the scope. Behind a
	// one-way link, all later bundles assume the blobs of the last full one.
	IsBase bool
	// IsCaughtUp says that this node has just caught up with the leader, by a Sync or by a commit of its own.
	// It spares Apply a round trip.
	IsCaughtUp bool
	// Authorize, if set, is asked just before a tag of repo switches, which can be long after Apply began.
	// The node has then just caught up with the leader.
	Authorize func(ctx context.Context, repo string) error

	// namedRepos are the repositories of the list as it has arrived. Its blocks apply there, also to omitted tags.
	namedRepos []string
}

// ApplyResult says what applying a list has done.
type ApplyResult struct {
	Switched     []sitelist.Name // tags that were created or moved
	Removed      []sitelist.Name
	Incomplete   []IncompleteTag
	MissingBlobs []oci.Descriptor // of the incomplete tags, each once
	// Held says why the list may not move or remove tags, or is "".
	Held string
	// IsOlder is set if the mesh knew a newer list, which was applied instead.
	IsOlder bool
	// IsStaged is set if all images are complete, and only a pause keeps tags from switching or going.
	IsStaged bool
}

// IncompleteTag is a tag that does not name its listed image, with the image complete.
type IncompleteTag struct {
	sitelist.IncompleteImage
	Message string // the cause, for people

	missing  []oci.Descriptor // the blobs behind MissingBytes
	isRecall bool             // see entry.isRecall
	hollow   digest.Digest    // see findHollowImage
}

// errSuperseded ends a pass whose list is no longer the newest.
var errSuperseded = oci.ErrConflict.Because("newer desired tags have arrived meanwhile")

// errNotCopied is the failure of images that Apply leaves to the poller.
var errNotCopied = errors.New("it has not been downloaded from the centre yet")

// Apply stores a whole list unless a newer one is known, switches the tags whose images and groups are
// complete, and prunes. Images that cannot be completed are in the result, and are no error.
func (a *Applier) Apply(ctx context.Context, list sitelist.List, opts ApplyOptions) (ApplyResult, error) {
	if err := list.Check(); err != nil {
		return ApplyResult{}, oci.ErrUnsupported.Because("%v", err)
	}
	if list.Base != "" {
		return ApplyResult{}, oci.ErrUnsupported.Because("the site list is only a difference from another")
	}

	opts.namedRepos = slices.Collect(maps.Keys(countTags(list)))
	list, unset, err := a.omitTagsOfCentre(list, opts)
	if err != nil {
		return ApplyResult{}, err
	}

	apply := a.acceptAndRunPass
	if opts.DryRun {
		apply = a.preview
	}
	result, err := apply(ctx, list, opts)
	if !result.IsOlder {
		result.Incomplete = append(result.Incomplete, unset...)
	}
	return result, err
}

// maxRoundTrip keeps a commit that was slow for another reason, such as an election, from being taken for a round trip.
const maxRoundTrip = time.Second

// acceptAndRunPass is Apply for a valid list.
func (a *Applier) acceptAndRunPass(ctx context.Context, list sitelist.List, opts ApplyOptions) (ApplyResult, error) {
	finishConfirming := a.startConfirming(ctx, list.Images)
	revision := a.cfg.Ledger.Revision()
	began := time.Now()
	isOlder, err := a.acceptList(ctx, list, opts, a.cfg.Now())

	// Only a commit takes a round trip, and shows that the replica is current.
	var roundTrip time.Duration
	if err == nil && !isOlder && a.cfg.Ledger.Revision() != revision {
		roundTrip = min(time.Since(began), maxRoundTrip)
	}
	caughtUpUntil := time.Now().Add(roundTrip)
	confirmed := finishConfirming(roundTrip) // a confirmation that is cut off costs the pass two round trips
	if err != nil {
		return ApplyResult{}, err
	}

	if view := a.cfg.Ledger.loadOrLast(); isOlder && view != nil && view.Scopes[opts.Scope] != nil && view.Scopes[opts.Scope].IsPolled {
		opts.Offline = false // only the centre knows the referrers and children that the newer list needs
	}
	from := source{copier: a.cfg.Mesh, now: a.cfg.Now}
	if !opts.Offline {
		from.blockedBy = errNotCopied
	}
	p, err := a.newPass(ctx, opts, from)
	if err != nil {
		return ApplyResult{}, err
	}
	p.confirmed = confirmed
	p.caughtUpUntil = caughtUpUntil
	err = p.run(ctx)
	result := p.snapshot()
	result.IsOlder = isOlder
	return result, err
}

// acceptList stores list as the newest of its scope, unless it is older.
func (a *Applier) acceptList(ctx context.Context, list sitelist.List, opts ApplyOptions, now time.Time) (isOlder bool, err error) {
	update := a.cfg.Ledger.update
	if opts.IsCaughtUp {
		update = a.cfg.Ledger.updateCaughtUp
	}

	err = update(ctx, func(l *ledger) (err error) {
		isOlder, err = a.acceptWithRecalls(ctx, l, list, opts, now)
		return err
	})
	if err == nil && a.cfg.Blocks != nil {
		a.cfg.Blocks.RelayBlocks(ctx)
	}
	return isOlder, err
}

// preview returns what Apply would do with list, without changing anything.
func (a *Applier) preview(ctx context.Context, list sitelist.List, opts ApplyOptions) (result ApplyResult, err error) {
	if !opts.IsCaughtUp {
		if err := a.cfg.Catalog.Sync(ctx); err != nil {
			return result, err
		}
	}

	l, err := a.cfg.Ledger.loadLocalCopy()
	if err != nil {
		return result, err
	}
	if result.IsOlder, err = a.acceptWithRecalls(ctx, l, list, opts, a.cfg.Now()); err != nil {
		return result, err
	}
	result.Held = l.Scopes[opts.Scope].Hold.describe()
	allowed, held := l.splitAllowedAndHeld(opts)
	for _, image := range held {
		result.Incomplete = append(result.Incomplete, describeIncomplete(image, 0, errHeld))
	}
	check := a.newScopeCheck(l.Scopes[opts.Scope])
	allowed = a.detachBlocked(ctx, allowed, check)
	isStaged := a.listStagedGroups(l.Scopes[opts.Scope].List, allowed)
	isRecalled := a.findRecalledGroups(ctx, l, opts.Scope, check)
	blocked := previewBlocks(ctx, allowed, check)
	for _, image := range allowed {
		if d, err := a.readTag(image.Name()); err != nil {
			return result, err
		} else if err := blocked[groupKey(image)]; d != image.Digest && err != nil {
			result.Incomplete = append(result.Incomplete, describeIncomplete(image, 0, err))
		} else if d != image.Digest && isStaged[groupKey(image)] && !isRecalled[groupKey(image)] {
			result.Incomplete = append(result.Incomplete, describeIncomplete(image, 0, errStaged))
		} else if d != image.Digest {
			result.Switched = append(result.Switched, image.Name())
		}
	}
	for _, name := range l.listUnlisted(opts.Scope) {
		if l.isKeptByPause(opts.Scope, name) || l.isKeptByGrace(name, a.cfg.Now()) || isAttachment(name, l.Tags[name.String()].Current.Digest) {
			continue
		}
		isOurs, err := a.isRemovable(l, name)
		if err != nil {
			return result, err
		}
		keptFor, err := a.findTagReason(l, name)
		if err != nil {
			return result, err
		}
		if isOurs && keptFor == "" {
			result.Removed = append(result.Removed, name)
		}
	}
	return result, nil
}

// readTag implements tagReader with this node's replica.
func (a *Applier) readTag(name sitelist.Name) (digest.Digest, error) {
	details, err := a.cfg.Catalog.TagHere(name.Repo, name.Tag)
	return details.Digest, err
}

// Listed returns the newest list of a scope, or false if the mesh has none.
func (a *Applier) Listed(scope string) (sitelist.List, bool) {
	if view := a.cfg.Ledger.loadOrLast(); view != nil && view.Scopes[scope] != nil {
		return view.Scopes[scope].List, true
	}
	return sitelist.List{}, false
}

// OnLoss stops calling the lists complete that have images in one of repos, and makes a site check and repair
// its images. Call it when these repositories have lost content; nil stands for all repositories.
func (a *Applier) OnLoss(ctx context.Context, repos []string) error {
	view, err := a.cfg.Ledger.load()
	if err != nil || len(view.Scopes) == 0 {
		return err
	}

	isAffected := func(image sitelist.Image) bool { return repos == nil || slices.Contains(repos, image.Repo) }
	err = a.cfg.Ledger.update(ctx, func(l *ledger) error {
		for _, s := range l.Scopes {
			if slices.ContainsFunc(s.List.Images, isAffected) {
				s.Complete, s.Losses = "", s.Losses+1
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return a.mendEarlierImages(metadata.WithAutomatic(ctx), nil, a.cfg.Now()) // without a link, no pass would follow
}
