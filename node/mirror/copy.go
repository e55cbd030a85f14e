package mirror

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/sync/errgroup"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/mesh/upstream"
)

// errOtherPlatforms says that an index has no image for the platforms of the sync.
var errOtherPlatforms = errors.New("it has no image for these platforms")

// belonging is the form of tags that belong to an image: cosign's, and the list of
// what refers to it.
var belonging = regexp.MustCompile(`^sha(256|512)-[0-9a-f]{64}(\.(sig|att|sbom))?$`)

func belongs(tag string) bool { return belonging.MatchString(tag) }

// copyTag has the mesh hold what a tag names, with all that belongs to it, and then
// moves the tag: until the new image is whole, clients get the old one.
func (r *run) copyTag(ctx context.Context, s *source, tag string) (moved bool, err error) {
	const tries = 3
	for range tries {
		once, err := r.copyOnce(ctx, s, tag)
		if moved = moved || once; !errors.Is(err, errOvertaken) {
			return moved, err
		}
	}
	return moved, oci.ErrUnavailable.Because("the tag moves faster than its images are copied")
}

// copyOnce is copyTag for one answer of the upstream. It returns errOvertaken if that is out
// of date by the end.
func (r *run) copyOnce(ctx context.Context, s *source, tag string) (moved bool, err error) {
	key := reference{s.here, tag}
	var here digest.Digest
	err = r.steadily(ctx, func() (err error) {
		here, err = r.m.tagged(ctx, key)
		return err
	})
	if err != nil {
		return false, err
	}
	d, asked := here, time.Time{}
	if d == "" || !r.m.Immutable(s.here, tag) {
		err := r.ask(ctx, func(ctx context.Context) error {
			asked = time.Now()
			head, err := r.o.registry.Head(ctx, s.there, tag)
			d = head.Digest
			return err
		})
		if errors.Is(err, oci.ErrManifestUnknown) {
			err = oci.ErrManifestUnknown.Because("%s lists the tag, but does not have it", r.u.Host)
		}
		if err != nil {
			return false, err
		}
	}
	if belongs(tag) {
		_, err = r.image(ctx, s, d)
	} else if err = r.complete(ctx, s, d); err == nil {
		err = r.usable(ctx, s, here, d)
	}
	if err != nil {
		return false, err
	}
	if d != here {
		parsed, body, err := r.manifest(ctx, s, d)
		if err != nil {
			return false, err
		}
		if err := r.steadily(ctx, func() error { return r.o.move(ctx, key, here, parsed, body) }); err != nil {
			return false, err
		}
	}
	if !asked.IsZero() && r.o.confirm(key, confirmation{d, asked, r.u.CheckAfter}) != d {
		return d != here, errOvertaken
	}
	return d != here, nil
}

// complete has the mesh hold the image d and what belongs to it. Tags that name the same
// image have it done once.
func (r *run) complete(ctx context.Context, s *source, d digest.Digest) error {
	_, err, _ := s.copies.Do(d.String(), func() (any, error) {
		s.mu.Lock()
		done := s.copied[d.String()]
		s.mu.Unlock()
		if done {
			return nil, nil
		}
		images, err := r.image(ctx, s, d)
		if err == nil && !r.plan.pinOnly {
			err = r.signatures(ctx, s, images)
		}
		if err != nil {
			return nil, err
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		s.copied[d.String()] = true
		return nil, nil
	})
	return err
}

// signatures copies what belongs to these manifests, and to that in turn. It asks about those
// that are here already too: they may have been signed since.
func (r *run) signatures(ctx context.Context, s *source, of []digest.Digest) error {
	seen := map[digest.Digest]bool{}
	for range maxReferring {
		var next []digest.Digest
		for _, d := range of {
			if seen[d] {
				continue
			}
			seen[d] = true
			copied, err := r.referrers(ctx, s, d)
			if err == nil {
				err = r.signatureTags(ctx, s, d)
			}
			if err != nil {
				return err
			}
			next = append(next, copied...)
		}
		of = next
	}
	return nil
}

// signatureTags copies cosign's tags for a manifest, which the list of tags tells of.
func (r *run) signatureTags(ctx context.Context, s *source, d digest.Digest) error {
	tags := upstream.SignatureTags(d)
	for _, tag := range append(tags, strings.TrimSuffix(tags[0], ".sig")) {
		if !s.has(tag) || r.plan.matchesTag(tag) { // then it is copied for its own sake
			continue
		}
		if _, err := r.copyTag(ctx, s, tag); err != nil && !passable(err) {
			return fmt.Errorf("%s: %w", tag, err)
		}
	}
	return nil
}

// maxReferring is how far what refers to an image may be referred to itself, as a signed
// SBOM is.
const maxReferring = 3

// referrers copies what refers to a manifest, such as attestations, and returns their manifests.
func (r *run) referrers(ctx context.Context, s *source, d digest.Digest) (copied []digest.Digest, err error) {
	var list []oci.Descriptor
	err = r.ask(ctx, func(ctx context.Context) (err error) {
		list, err = r.o.registry.Referrers(ctx, s.there, d)
		return err
	})
	if err != nil && !passable(err) {
		return nil, fmt.Errorf("what refers to %s: %w", d, err)
	}
	for _, one := range list {
		manifests, err := r.image(ctx, s, one.Digest)
		if err != nil && !passable(err) {
			return nil, fmt.Errorf("%s, which refers to %s: %w", one.Digest, d, err)
		}
		copied = append(copied, manifests...)
	}
	return copied, nil
}

// passable reports whether something that belongs to an image is left out for a lasting
// reason: it has gone, or is of a kind that no registry takes any more.
func passable(err error) bool {
	return errors.Is(err, oci.ErrManifestUnknown) || errors.Is(err, oci.ErrNameUnknown) || errors.Is(err, oci.ErrManifestInvalid)
}

// image has the mesh hold a manifest, the blobs that it names, and of an index the
// images that the sync is for. It returns these manifests.
func (r *run) image(ctx context.Context, s *source, d digest.Digest) (copied []digest.Digest, err error) {
	var blobs []oci.Descriptor
	seen := map[digest.Digest]bool{d: true}
	for left := []digest.Digest{d}; len(left) > 0; left = left[1:] {
		parsed, body, err := r.manifest(ctx, s, left[0])
		if errors.Is(err, oci.ErrManifestUnknown) && left[0] != d {
			continue // an index may name images that are not there; see usable
		}
		if err != nil {
			return nil, err
		}
		blobs = append(blobs, parsed.Blobs...)
		children, err := r.plan.chosen(parsed, body)
		if errors.Is(err, errOtherPlatforms) && left[0] != d {
			continue
		}
		if err == nil && !r.m.holds(s.here, left[0]) {
			err = r.steadily(ctx, func() error { return r.m.store(ctx, s.here, parsed, body, nil) })
		}
		if err != nil {
			return nil, err
		}
		copied = append(copied, left[0])
		for _, c := range children {
			switch {
			case seen[c.Digest]:
			case len(seen) >= maxKept:
				return nil, oci.ErrUnsupported.Because("the index names more than %d images", maxKept)
			case isManifest(c.MediaType):
				seen[c.Digest] = true
				left = append(left, c.Digest)
			default: // a build cache lists its blobs so
				blobs = append(blobs, c)
			}
		}
	}
	var holding errgroup.Group
	holding.SetLimit(cap(r.share.blobs))
	for _, b := range blobs {
		holding.Go(func() error { return r.hold(ctx, s, b) })
	}
	return copied, holding.Wait()
}

func isManifest(mediaType string) bool {
	return slices.Contains([]string{"", oci.TypeImage, oci.TypeIndex, oci.TypeDockerImage, oci.TypeDockerList}, mediaType)
}

// manifest returns a manifest that the mesh has, or else fetches it, which is a pull.
func (r *run) manifest(ctx context.Context, s *source, d digest.Digest) (parsed oci.Manifest, body []byte, err error) {
	if r.m.holds(s.here, d) {
		if parsed, body, err = r.m.read(ctx, s.here, d); err == nil {
			return parsed, body, nil
		}
	}
	if !r.o.registry.Budget().Told.IsZero() {
		give, err := take(ctx, r.share.pulls)
		if err != nil {
			return parsed, nil, err
		}
		defer give()
		if err := r.afford(ctx, s, d.String()); err != nil {
			return parsed, nil, err
		}
	}
	err = r.ask(ctx, func(ctx context.Context) (err error) {
		parsed, body, err = r.o.registry.Manifest(ctx, s.there, d.String())
		return err
	})
	if err != nil {
		return parsed, nil, err
	}
	r.m.counts(r.u.Host).received(r.plan.cause(), int64(len(body)), true)
	return parsed, body, nil
}

// hold has the mesh keep a blob as if it had been pushed to the repository.
func (r *run) hold(ctx context.Context, s *source, b oci.Descriptor) error {
	if _, err := r.m.Catalog.BlobHere(s.here, b.Digest); err == nil {
		return nil
	}
	give, err := take(ctx, r.share.blobs)
	if err != nil {
		return err
	}
	defer give()
	const tries = 3
	for try := 1; ; try++ {
		placed := r.m.Catalog.LogTime()
		err := r.m.holdAnywhere(ctx, r.u, order{Repo: s.here, Name: s.there, Digest: b.Digest, Size: b.Size, Hold: true, Cause: r.plan.cause()})
		if err == nil {
			err = r.m.Catalog.LinkBlob(ctx, s.here, b.Digest, b.Size, placed)
		}
		switch {
		case err == nil:
			r.update(func(st *api.SyncStatus) { st.Bytes += b.Size })
			return nil
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case errors.Is(err, oci.ErrBlobUnknown):
			return oci.ErrBlobUnknown.Because("%s does not have the blob %s, which the image needs", r.u.Host, b.Digest)
		case try == tries:
			return fmt.Errorf("blob %s: %w", b.Digest, outward(r.u, err))
		}
		if err := r.wait(ctx, time.Duration(try)*r.m.Pause, reason(err)); err != nil {
			return err
		}
	}
}

// What BuildKit says of an attestation among the images of an index: which of them it is
// about.
const attested = "vnd.docker.reference.digest"

// chosen returns the children of a manifest that the sync is for: of an index the
// images of its platforms, their attestations, and what is for no platform.
func (p *syncPlan) chosen(m oci.Manifest, body []byte) ([]oci.Descriptor, error) {
	if len(p.platforms) == 0 || len(m.Children) == 0 {
		return m.Children, nil
	}
	var index struct {
		Manifests []struct {
			Digest      digest.Digest     `json:"digest"`
			Platform    *v1.Platform      `json:"platform"`
			Annotations map[string]string `json:"annotations"`
		} `json:"manifests"`
	}
	if err := json.Unmarshal(body, &index); err != nil {
		return nil, oci.ErrManifestInvalid.Wrap(err)
	}
	wanted, others := map[digest.Digest]bool{}, false
	for _, c := range index.Manifests {
		switch {
		case c.Annotations[attested] != "": // below
		case c.Platform == nil || c.Platform.OS == "" || c.Platform.OS == "unknown":
			wanted[c.Digest] = true
		case slices.ContainsFunc(p.platforms, func(want v1.Platform) bool { return oci.PlatformFits(want, c.Platform) }):
			wanted[c.Digest] = true
		default:
			others = true
		}
	}
	if len(wanted) == 0 && others {
		return nil, errOtherPlatforms
	}
	for _, c := range index.Manifests {
		if wanted[digest.Digest(c.Annotations[attested])] {
			wanted[c.Digest] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(m.Children), func(c oci.Descriptor) bool { return !wanted[c.Digest] }), nil
}
