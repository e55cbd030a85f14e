package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/cmd/faults/rig"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// promise is a reference that must resolve to a whole image without the upstream.
type promise struct {
	*image
	reference string
	reason    string // why the mesh owes the image, for messages
	isCached  bool   // the image was only pulled, so a full disk may evict it
	isPrivate bool   // the upstream may withdraw the image by refusing the mesh's account
}

// promiseSetup gets images into a mesh in every way that promises them for an outage.
type promiseSetup struct {
	w        *world
	upstream *outer
	random   *rand.Rand
}

// makePromises starts an upstream with an account, and returns what the mesh must serve without it.
// The caller closes the upstream.
func (w *world) makePromises(ctx context.Context) (*outer, []promise, error) {
	server, err := registrytest.StartAt(registrytest.Harbor, w.rig.Router())
	if err != nil {
		return nil, nil, err
	}
	s := promiseSetup{w: w, upstream: &outer{Server: server}, random: rand.New(rand.NewPCG(w.seed, 1<<35))}
	user, password := server.Account()
	err = w.adminWithInput(ctx, w.mesh[0], password,
		"upstream", "add", server.Host, "--url", server.URL, "--check-after", "1s",
		"--username", user, "--password-stdin", "--allow", "**")
	var all []promise
	for _, step := range []func(context.Context) ([]promise, error){s.pullImages, s.moveTag, s.pullUpperLayer, s.syncImages, s.pinImages} {
		if err != nil {
			break
		}
		var some []promise
		some, err = step(ctx)
		all = append(all, some...)
	}
	if err != nil {
		return nil, nil, errors.Join(err, server.Close())
	}
	return s.upstream, all, nil
}

// publish puts a new image of three blobs into the upstream.
func (s promiseSetup) publish(name, tag string) *image {
	return s.upstream.offer(s.upstream.Name(name), []part{newPart(2000, s.random), newPart(300_000, s.random), newPart(50_000, s.random)}, tag)
}

// publishSigned is like publish, and attaches a signature under cosign's tag and a referrer.
func (s promiseSetup) publishSigned(name, tag, reason string) []promise {
	subject := s.publish(name, tag)
	signatureTag := "sha256-" + subject.digest.Encoded() + ".sig"
	signature := s.publish(name, signatureTag)

	referrer := s.upstream.Referrer(s.upstream.Name(name), "application/spdx+json",
		v1.Descriptor{MediaType: v1.MediaTypeImageManifest, Digest: subject.digest, Size: int64(len(subject.manifest))})
	empty := part{digest: v1.DescriptorEmptyJSON.Digest, size: v1.DescriptorEmptyJSON.Size}
	return []promise{
		{image: subject, reference: tag, reason: reason},
		{image: signature, reference: signatureTag, reason: "is the signature of an image that " + reason},
		{image: &image{repo: subject.repo, digest: referrer.Digest, parts: []part{empty}}, reference: referrer.Digest.String(), reason: "is a referrer of an image that " + reason},
	}
}

// pullImages pulls a public and a private image completely.
func (s promiseSetup) pullImages(ctx context.Context) ([]promise, error) {
	s.upstream.Private(s.upstream.Name("private"))
	all := []promise{
		{image: s.publish("public", "v1"), reference: "v1", reason: "was pulled", isCached: true},
		{image: s.publish("private", "v1"), reference: "v1", reason: "was pulled with an account", isCached: true, isPrivate: true},
	}
	for _, p := range all {
		if err := s.w.fetch(ctx, s.w.mesh[0], p.image, p.reference); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// moveTag pulls an image, and then lets the mesh see the tag's next manifest but none of its blobs.
func (s promiseSetup) moveTag(ctx context.Context) ([]promise, error) {
	old := s.publish("moved", "latest")
	if err := s.w.fetch(ctx, s.w.mesh[0], old, "latest"); err != nil {
		return nil, err
	}
	next := s.publish("moved", "latest")
	err := await(ctx, movedLimit, "the mesh sees that a tag has moved", func() bool {
		d, _, err := s.w.client.manifest(ctx, s.w.mesh[0], next.repo, "latest")
		return err == nil && d == next.digest
	})
	return []promise{{image: old, reference: "latest", reason: "is the tag's last complete image", isCached: true}}, err
}

// pullUpperLayer pulls an image like a client that already has its base layer.
func (s promiseSetup) pullUpperLayer(ctx context.Context) ([]promise, error) {
	i := s.publish("upper", "v2")
	config := i.parts[0]
	base := i.parts[1]
	upper := i.parts[2]
	if err := s.w.fetch(ctx, s.w.mesh[0], &image{repo: i.repo, digest: i.digest, parts: []part{config, upper}}, "v2"); err != nil {
		return nil, err
	}
	err := await(ctx, time.Minute, "the mesh fetches the layer that the client did not ask for", func() bool { return s.w.copiesOf(base.digest) > 0 })
	return []promise{{image: i, reference: "v2", reason: "was pulled by a client that had a layer", isCached: true}}, err
}

// syncImages syncs a signed image, and returns as soon as the sync is reported as current.
func (s promiseSetup) syncImages(ctx context.Context) ([]promise, error) {
	all := s.publishSigned("synced", "v1", "a sync reported as current")
	if err := s.w.admin(ctx, s.w.mesh[0], "sync", "add", all[0].repo, "--tag", "v*"); err != nil {
		return nil, err
	}
	return all, awaitJSON(ctx, s.w, "/flotilla/v1/syncs/status", "the sync is current", func(status admin.SyncsStatus) bool {
		return len(status.Syncs) == 1 && status.Syncs[0].State == admin.SyncCurrent
	})
}

// pinImages pins a signed image that nobody has pulled, and returns as soon as the pin is reported as
// complete.
func (s promiseSetup) pinImages(ctx context.Context) ([]promise, error) {
	all := s.publishSigned("pinned", "v1", "a pin reported as complete")
	if err := s.w.admin(ctx, s.w.mesh[0], "pin", "add", "--zone", "default", "--repo", all[0].repo, "--tag", "v*"); err != nil {
		return nil, err
	}
	return all, awaitJSON(ctx, s.w, "/flotilla/v1/pins/status", "the pin is complete", func(status admin.PinsStatus) bool {
		return len(status.Pins) == 1 && status.Pins[0].Holds
	})
}

// awaitJSON reads an operator's route until its JSON satisfies isDone.
func awaitJSON[T any](ctx context.Context, w *world, path, what string, isDone func(T) bool) error {
	var last answer
	err := await(ctx, time.Minute, what, func() bool {
		var status T
		a, err := w.operate(ctx, w.mesh[0], http.MethodGet, path, http.StatusOK)
		last = a
		return err == nil && json.Unmarshal(a.body, &status) == nil && isDone(status)
	})
	if err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(last.body)))
	}
	return nil
}

// isEvicted reports whether a blob of a cached image is on none of the nodes.
func (p promise) isEvicted(nodes []*rig.Node) bool {
	return p.isCached && slices.ContainsFunc(p.parts, func(blob part) bool {
		return !slices.ContainsFunc(nodes, func(n *rig.Node) bool { return n.Holds(blob.digest.String()) })
	})
}
