//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
)

// expiringTag is the only tag that the retention rules of the scripts remove.
const expiringTag = "nightly"

// model is the state expected by a user who has seen all steps and their answers.
type model struct {
	confirmed map[name]confirmedTag
	// sent has, for each repository, the manifests that may have reached it.
	sent      map[string]map[digest.Digest]image
	published inventory // what the upstream has, under the centre's names
	damages   []damage
	// lostAtUpstream is a layer that the upstream lacks, until an image with it is published again.
	lostAtUpstream digest.Digest
	// deletedBlob is the last step that deleted a blob at the centre, for as long as that can be undone.
	deletedBlob step

	mirrorChanged time.Time // when a step last named the mirrored repository

	isGoalZone   bool // the centre has "survive zone"
	mayBeOut     bool // a node has been down for so long that the centre may confirm tags in one zone
	hasRetention bool
	hadOutage    bool // the upstream has been cut off or offline at some time

	blocked, backedUpBlocks      []blockedImage
	blockedNames, backedUpNames  []blockedName
	withdrawn, backedUpWithdrawn []credential
	namesMade                    int

	sides sides

	pods        []pod
	olderSecret string // of the site that reports as version 0.9.0 does; "" until it has enrolled

	backedUpAudit []admin.AuditEntry // the newest entry before the backup, if there was one

	backup       []byte
	backedUp     map[name]confirmedTag
	shopLists    map[string][]target // what each list of the shop stands for, by its hash
	imported     []target            // what the last import called complete
	shipHolds    admin.Inventory     // the ship's inventory after that import
	oldKeyBundle []byte              // for the shop, signed with a key that was replaced
	firstBundle  []byte
}

// confirmedTag is a tag that the centre has confirmed, and whose image no step has deleted since.
type confirmedTag struct {
	target
	image        image
	isInTwoZones bool // it was confirmed under "survive zone"
}

// damage is a file that a step has destroyed.
type damage struct {
	blob    blob
	machine *machine
	seen    time.Time // when the node had the chance to notice
}

func newModel() model {
	return model{confirmed: map[name]confirmedTag{}, sent: map[string]map[digest.Digest]image{}, published: newInventory(), shopLists: map[string][]target{}}
}

func (m *model) noteSent(repo string, i image) {
	if m.sent[repo] == nil {
		m.sent[repo] = map[digest.Digest]image{}
	}
	m.sent[repo][i.Digest] = i
	for _, child := range i.children {
		m.noteSent(repo, child)
	}
}

func (m *model) forgetTags(matches func(confirmedTag) bool) {
	maps.DeleteFunc(m.confirmed, func(_ name, c confirmedTag) bool { return matches(c) })
}

func (m *model) listConfirmed() (targets []target) {
	for _, c := range m.confirmed {
		targets = append(targets, c.target)
	}
	return targets
}

// hasLostCopy reports whether a step has ever destroyed a file of the image at the centre.
func (m *model) hasLostCopy(i image) bool {
	return slices.ContainsFunc(m.damages, func(d damage) bool { return d.machine.Zone != "" && i.contains(d.blob.Digest) })
}

// listUnprovenLayers returns the non-distributable layers that the centre may have been unable to ask the upstream
// about. It must then take them to be stored elsewhere, as most are.
func (m *model) listUnprovenLayers() (layers []digest.Digest) {
	for _, i := range m.published.manifests {
		if m.hadOutage && i.topLayer().MediaType == foreignLayerType {
			layers = append(layers, i.topLayer().Digest)
		}
	}
	return layers
}

func statusOf(err error) int {
	if e, ok := errors.AsType[statusError](err); ok {
		return e.status
	}
	return client.StatusCode(err)
}

// isRefusal reports whether err proves that a request had no effect. After any other error, it may have had one.
func isRefusal(err error) bool { return statusOf(err)/100 == 4 }

// recordTag notes the answer to a request of the action to point n at i, and returns that answer.
func (w *world) recordTag(ctx context.Context, action string, n name, i image, answer error) error {
	if isRefusal(answer) || n.tag == "" {
		return answer
	}
	delete(w.confirmed, n)
	if answer != nil || (w.hasRetention && n.tag == expiringTag) {
		return answer
	}
	c := confirmedTag{target{name: n, digest: i.Digest}, i, w.isGoalZone && !w.mayBeOut}
	for _, child := range i.children {
		if action == "push" { // it has sent all platforms; the other actions may have found a sparse index
			break
		}
		if exists, err := w.hasManifest(ctx, n.repo, child.Digest); err != nil {
			return err
		} else if !exists {
			c.sparse = append(c.sparse, child.Digest)
		}
	}
	w.confirmed[n] = c
	return nil
}

// hasManifest asks the admin API, which fetches nothing from the upstream.
func (w *world) hasManifest(ctx context.Context, repo string, d digest.Digest) (bool, error) {
	_, err := w.operator().Outline(ctx, repo, d.String())
	if statusOf(err) == http.StatusNotFound {
		return false, nil
	}
	return err == nil, err
}

// inventory is the tags and manifests of a registry. It says nothing of whether they can be pulled.
type inventory struct {
	tags      map[name]digest.Digest
	manifests map[manifestName]image
	blocked   []blockedImage // no pattern selects their tags
}

type manifestName struct {
	repo   string
	digest digest.Digest
}

func newInventory() inventory {
	return inventory{tags: map[name]digest.Digest{}, manifests: map[manifestName]image{}}
}

func (v inventory) has(repo string, d digest.Digest) bool {
	_, ok := v.manifests[manifestName{repo, d}]
	return ok
}

func (v inventory) equal(other inventory) bool {
	return maps.Equal(v.tags, other.tags) && maps.EqualFunc(v.manifests, other.manifests, func(_, _ image) bool { return true })
}

// readInventory lists the centre. Syncs, pins and retention change it between steps, so the model cannot predict it.
func (w *world) readInventory(ctx context.Context) (inventory, error) {
	v := newInventory()
	v.blocked = w.blocked
	for repo, manifests := range w.sent {
		list, err := w.operator().NewestTags(ctx, client.NewestTagsQuery{Repo: repo, Limit: 10_000, WithAttachments: true})
		if err != nil && statusOf(err) != http.StatusNotFound {
			return v, err
		}
		for _, tag := range list.Tags {
			v.tags[name{repo, tag.Tag}] = tag.Digest
		}
		for d, i := range manifests {
			if exists, err := w.hasManifest(ctx, repo, d); err != nil {
				return v, err
			} else if exists {
				v.manifests[manifestName{repo, d}] = i
			}
		}
	}
	return v, nil
}

// selection describes the images that a pin, a sync or a bundle asks for.
type selection struct {
	repo, tag string // patterns; an empty tag selects all
	platform  string // as in the API, such as linux/arm64
	mustRun   bool   // see target
	needsAll  bool   // without a platform, even those count that the inventory lacks
}

// matchPattern knows the patterns that the scripts use: a name, or a prefix with stars.
func matchPattern(pattern, text string) bool {
	prefix, _, hasStar := strings.Cut(pattern, "*")
	return pattern == "" || pattern == text || (hasStar && strings.HasPrefix(text, prefix))
}

// signedBy returns the digest that a tag such as sha256-HEX.sig is named after.
func signedBy(tag string) digest.Digest {
	return digest.Digest(strings.Replace(strings.TrimSuffix(tag, ".sig"), "-", ":", 1))
}

// selectTargets returns the selected tags with their signatures.
func (v inventory) selectTargets(s selection) (targets []target) {
	for n, d := range v.tags {
		if v.isBlocked(n.repo, d) {
			continue
		}
		followsImage := signedBy(n.tag) != d && v.has(n.repo, signedBy(n.tag))
		if matchPattern(s.repo, n.repo) && matchPattern(s.tag, n.tag) && (!followsImage || strings.HasPrefix(s.tag, "sha256-")) {
			targets = append(targets, v.expandImage(n, d, s)...)
		}
	}
	return targets
}

// expandImage returns the target for the image d, and those for the signatures of it and its selected platforms.
func (v inventory) expandImage(n name, d digest.Digest, s selection) []target {
	t := target{name: n, digest: d, platform: strings.TrimPrefix(s.platform, "linux/"), mustRun: s.mustRun && s.platform != ""}
	signatures := v.listSignatures(n.repo, d)
	for _, child := range v.manifests[manifestName{n.repo, d}].children {
		switch {
		case t.platform == "" && !s.needsAll && !v.has(n.repo, child.Digest):
			t.sparse = append(t.sparse, child.Digest)
		case t.platform == "" || t.platform == child.Platform.Architecture:
			signatures = append(signatures, v.listSignatures(n.repo, child.Digest)...)
		}
	}
	return append([]target{t}, signatures...)
}

func (v inventory) listSignatures(repo string, subject digest.Digest) (targets []target) {
	if n := (name{repo, digestTag(subject) + ".sig"}); v.tags[n] != "" {
		targets = append(targets, target{name: n, digest: v.tags[n]})
	}
	for m, i := range v.manifests {
		if m.repo == repo && i.subject == subject {
			targets = append(targets, target{name: name{repo: repo}, digest: m.digest, subject: subject})
		}
	}
	return targets
}

func (v inventory) isBlocked(repo string, d digest.Digest) bool {
	return slices.ContainsFunc(v.blocked, func(b blockedImage) bool { return v.manifests[manifestName{repo, d}].contains(b.Digest) })
}
