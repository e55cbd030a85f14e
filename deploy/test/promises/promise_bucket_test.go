//go:build linux && amd64

package promises

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

const (
	claimSaved      claim = "saved in the bucket"
	claimNotLost    claim = "no image lost"
	claimEvicted    claim = "layer evicted"
	claimUnreadable claim = "unreadable is shown"
	claimMoved      claim = "bucket moved"
	claimSameImages claim = "same without bucket"
)

// The names under which a tally counts what the bucket has seen.
const (
	objectsPruned     = "objects pruned"
	objectsDownloaded = "objects downloaded"
)

// bucketState is the centre's bucket, and what the test knows of it.
type bucketState struct {
	bucket        *bucketServer
	bucketCopy    *bucketServer // nil unless there is a copy to move to
	allBuckets    []*bucketServer
	relievedPlace string // of the last section that was applied
	relievedZones []string
	pulls         pullResults // of the step "compare"

	stalled                 *saver // nil if there is none
	hasLeaseExpired         bool   // that of stalled
	savesSinceClone         int
	mayHaveUnknownSnapshots bool // so a take-over may ask for --snapshot

	saved          map[name]confirmedTag  // tags that the newest snapshot has
	damagedObjects map[digest.Digest]blob // by a step, and not saved again since
	isDestroyed    map[digest.Digest]bool // a step may have destroyed the last copy, so the blob's images are excused
	isDamageKnown  map[digest.Digest]bool // the mesh has read all of the object since a step damaged it
	hasLostDisk    bool
	hadDamage      bool // a step has damaged an object at some time
}

func newBucketState() bucketState {
	first := startBucket("bucket")
	return bucketState{
		bucket:         first,
		allBuckets:     []*bucketServer{first},
		damagedObjects: map[digest.Digest]blob{},
		isDestroyed:    map[digest.Digest]bool{},
		isDamageKnown:  map[digest.Digest]bool{},
	}
}

func (w *world) closeBucket() {
	w.killStalledSaver()
	for _, b := range w.allBuckets {
		b.endFaults()
		b.Close()
		w.tally.add(objectsPruned, 0, int(b.pruned.Load()))
		w.tally.add(objectsDownloaded, 0, int(b.downloads.Load()))
	}
}

// applyBucket applies the section bucket for the zones of a place, or for none.
func (w *world) applyBucket(ctx context.Context, s step) error {
	return w.applySection(ctx, w.bucket, s.at, client.ApplyOptions{})
}

func (w *world) applySection(ctx context.Context, server *bucketServer, place string, options client.ApplyOptions) error {
	var zones []string
	for _, m := range w.machinesAt(place) {
		zones = append(zones, m.Zone)
	}
	document := fmt.Appendf(nil, "bucket: {url: %q, endpoint: %q, region: test, zones: [%s], outlastsZones: %t}",
		server.folderURL(), server.URL, strings.Join(zones, ", "), place == "centre")
	_, err := w.operator().ApplyDocument(ctx, document, options)
	if err == nil {
		w.relievedPlace = place
		w.relievedZones = zones
	} else if !isRefusal(err) {
		w.relievedZones = append(w.relievedZones, zones...)
	}
	for _, layer := range w.damagedObjects {
		if w.isDamageHidden(layer) { // an eviction reads only the last byte
			w.excuseUnlessOnDisk(layer)
		}
	}
	return err
}

// isDamageHidden reports whether the mesh may take the damaged object of layer for sound.
func (w *world) isDamageHidden(layer blob) bool {
	return w.bucket.hidesDamage(layer) && !w.isDamageKnown[layer.Digest]
}

func (w *world) isRelieved(m *machine) bool { return slices.Contains(w.relievedZones, m.Zone) }

// excuseUnlessOnDisk counts no cached copy, because its eviction may be under way.
func (w *world) excuseUnlessOnDisk(layer blob) {
	if !slices.ContainsFunc(w.centre, func(m *machine) bool { return m.Weight > 0 && !w.isRelieved(m) && m.findFile(layer) != "" }) {
		w.isDestroyed[layer.Digest] = true
	}
}

func (w *world) excuseDamagedObjects() {
	for d := range w.damagedObjects {
		w.isDestroyed[d] = true
	}
}

// endExcuses follows a confirmed push, which must not have relied on an object that is gone.
func (w *world) endExcuses(i image) {
	if layer := i.topLayer(); !w.isDamageHidden(layer) {
		delete(w.isDestroyed, layer.Digest)
	}
}

// failBucket gives the fault how to the bucket, or only to the top layer of the step's image. Without how, all faults end.
func (w *world) failBucket(_ context.Context, s step) error {
	switch {
	case s.how == "":
		w.bucket.endFaults()
	case s.image == "":
		w.bucket.setFault("", fault(s.how))
	default:
		w.bucket.setFault(objectKey(buildImage(s.image).topLayer().Digest), fault(s.how))
	}
	return nil
}

// loseObject deletes the object of an image's top layer, or makes it "short", "corrupt" or "torn". No node is told.
func (w *world) loseObject(_ context.Context, s step) error {
	layer := buildImage(s.image).topLayer()
	if !w.bucket.isSound(layer.Digest) {
		return errors.New("the bucket lacks the object")
	}
	torn := slices.Clone(layer.body)
	torn[layer.Size/2]++
	bodies := map[string][]byte{"short": layer.body[:layer.Size/2], "corrupt": make([]byte, layer.Size), "torn": torn}
	w.bucket.tearObject(layer.Digest, s.how == "torn")
	delete(w.isDamageKnown, layer.Digest)
	w.bucket.replaceObject(layer.Digest, bodies[s.how])
	w.damagedObjects[layer.Digest] = layer
	w.hadDamage = true
	w.excuseUnlessOnDisk(layer)
	return nil
}

// loseDisk replaces a node by an empty one. It does so only once, because a second loss could come before the repair.
func (w *world) loseDisk(ctx context.Context, s step) error {
	if w.hasLostDisk {
		return errors.New("a disk was lost before")
	}
	w.hasLostDisk = true
	w.excuseDamagedObjects()
	if err := w.healCentre(ctx); err != nil {
		return err
	}
	defer func(m *machine, join []string) { m.Join = join }(w.nodeAt(s.at), w.nodeAt(s.at).Join) // a1 must be able to found a mesh
	return w.replaceNode(ctx, s)
}

func (w *world) findConfirmed(image string) (confirmedTag, error) {
	for _, c := range w.confirmed {
		if c.digest == buildImage(image).Digest {
			return c, nil
		}
	}
	return confirmedTag{}, errors.New("the image has no confirmed tag")
}

// checkEvicted waits until the relieved zones have evicted the top layer of a confirmed image. "where" must not miss it there.
func (w *world) checkEvicted(ctx context.Context, s step) error {
	c, err := w.findConfirmed(s.image)
	if err != nil {
		return err
	}
	layer := c.image.topLayer()
	if len(w.relievedZones) == 0 || w.isDestroyed[layer.Digest] {
		return errors.New("there is nothing to evict")
	}
	if err := poll(ctx, denialPeriod, func() (err error) {
		for _, m := range w.centre {
			if w.isRelieved(m) && m.findFile(layer) != "" {
				err = cmp.Or[error](m.admin.CollectGarbage(ctx), &denial{claimEvicted, m.Name + " has the layer"})
			}
		}
		return err
	}); err != nil {
		return err
	}
	found, err := w.operator().Where(ctx, client.ImageQuery{Repo: c.repo, Ref: c.tag})
	for _, part := range found.Parts {
		if part.Digest == layer.Digest && len(part.Lacking) > 0 {
			return fmt.Errorf("the layer is said to be missing at %v", part.Lacking)
		}
	}
	if err == nil {
		w.tally.add(string(claimEvicted), 0, 1)
	}
	return err
}

// checkOnDisk returns an error while the centre's disks lack a blob of an image.
func (w *world) checkOnDisk(_ context.Context, s step) error {
	for _, b := range buildImage(s.image).listBlobs() {
		if len(w.listHolders(b)) == 0 {
			return fmt.Errorf("no disk has the blob %.19s", b.Digest)
		}
	}
	return nil
}

// checkPruned returns a denial while the bucket has the top layer of an image.
func (w *world) checkPruned(_ context.Context, s step) error {
	if w.bucket.readObject(buildImage(s.image).topLayer().Digest) != nil {
		return &denial{claimGoes, "the bucket has the object"}
	}
	return nil
}

// checkImages ends the faults of the bucket, and pulls all confirmed tags that are not excused. A node stays down unless
// that would be a second loss.
func (w *world) checkImages(ctx context.Context, s step) error {
	w.bucket.endFaults()
	if w.hasLostDisk || w.hadDamage {
		if err := w.healCentre(ctx); err != nil {
			return err
		}
	}
	var targets []target
	for _, c := range w.confirmed {
		if !w.isDestroyed[c.image.topLayer().Digest] {
			targets = append(targets, c.target)
		}
	}
	return w.pullTargets(ctx, claimNotLost, w.nodeAt(s.at), targets)
}

// checkUnreadable takes effect if a confirmed image cannot be pulled. Then status, broken and where must come to say so.
// With how=saved it pulls nothing, because a save has seen the damage.
func (w *world) checkUnreadable(ctx context.Context, s step) error {
	c, err := w.findConfirmed(s.image)
	if err != nil {
		return err
	}
	m := w.nodeAt(s.at)
	isReadable := false
	err = poll(ctx, settleTimeout, func() error {
		if s.how != "saved" {
			isReadable = m.registry.pull(ctx, c.target) == nil
		}
		if isReadable {
			return nil
		}
		return poll(ctx, reactionTimeout, func() error { return w.checkShownUnreadable(ctx, m, c) })
	})
	if err != nil {
		return &violation{claimUnreadable, fmt.Errorf("%s at %s: %w", c.target, m.Name, err)}
	}
	if isReadable {
		return &denial{claimUnreadable, "the image can be pulled"}
	}
	if !w.bucket.hasFaults() && len(w.damagedObjects) == 1 { // nothing else can have failed the pull
		w.isDamageKnown[c.image.topLayer().Digest] = true
	}
	w.tally.add(string(claimUnreadable), 1, 1)
	return nil
}

// checkLossFollowedUp takes effect once the mesh has removed the mark of an image's top layer. Other objects may be gone
// too, so it must ask for a save, and its status must not be ok. No save may have run since the loss.
func (w *world) checkLossFollowedUp(ctx context.Context, s step) error {
	c, err := w.findConfirmed(s.image)
	if err != nil {
		return err
	}
	m := w.nodeAt(s.at)
	marked, err := m.admin.BucketBlobs(ctx)
	if err != nil {
		return err
	}

	layer := c.image.topLayer()
	if slices.ContainsFunc(marked, func(b admin.BucketBlob) bool { return b.Digest == layer.Digest }) {
		// An eviction looks for the object if a disk has the layer, and a pull does otherwise.
		return cmp.Or(m.admin.CollectGarbage(ctx), m.registry.pull(ctx, c.target), errors.New("the layer has its mark"))
	}

	status, err := m.admin.Status(ctx)
	if err != nil {
		return err
	}
	if claimsService(status) || !status.Bucket.IsSaveDue {
		return &violation{claimUnreadable, fmt.Errorf("after the loss of an object, the health is %q, and a save is due: %t", status.Health, status.Bucket.IsSaveDue)}
	}
	return nil
}

// checkShownUnreadable also returns an error if an outage is called a loss, whose remedy is to delete the image.
func (w *world) checkShownUnreadable(ctx context.Context, m *machine, c confirmedTag) error {
	status, statusErr := m.admin.Status(ctx)
	broken, brokenErr := m.admin.BrokenImages(ctx, "")
	found, whereErr := m.admin.Where(ctx, client.ImageQuery{Repo: c.repo, Ref: c.tag})
	if err := cmp.Or(statusErr, brokenErr, whereErr); err != nil {
		return err
	}
	isDestroyed := w.isDestroyed[c.image.topLayer().Digest]
	isProvenLost := isDestroyed && !w.bucket.endsEarly(c.image.topLayer().Digest) // a short body proves nothing
	at := slices.IndexFunc(broken.Images, func(b admin.BrokenImage) bool { return c.name == name{b.Repository, b.Tag} })
	switch {
	case claimsService(status):
		return errors.New("the status is ok")
	case at < 0:
		return errors.New("broken does not list it")
	case broken.Images[at].Lost > 0 && !isDestroyed:
		return errors.New("broken calls it lost")
	case broken.Images[at].Lost == 0 && isProvenLost && w.isPatient: // a random script may have an outage too
		return errors.New("broken does not call it lost")
	case !slices.ContainsFunc(found.Parts, isWithoutSource):
		return fmt.Errorf("where has a source for each part: %+v", found.Parts)
	}
	return nil
}

func isWithoutSource(p admin.ImagePart) bool {
	return p.State != admin.PartInLog && len(p.Holders) == 0 && p.Bucket != admin.BucketReadable
}

// pullThroughBreak pulls an evicted image once, while its stream from the bucket breaks.
func (w *world) pullThroughBreak(ctx context.Context, s step) error {
	if err := w.checkEvicted(ctx, s); err != nil {
		return err
	}
	w.bucket.setFault(objectKey(buildImage(s.image).topLayer().Digest), faultBreaking)
	defer w.bucket.endFaults()
	return w.pullImage(ctx, s)
}
