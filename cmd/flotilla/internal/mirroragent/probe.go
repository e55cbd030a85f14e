package mirroragent

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/backoff"
)

const (
	// probeHost is a registry that only the agent's files define. It is probed first, so a containerd that ignores
	// the files asks no real registry.
	probeHost = "flotilla-probe.invalid"
	// wildcardProbeHost has no folder, and so stands for the registries of the wildcard upstream.
	wildcardProbeHost = "any." + probeHost

	probeTimeout = 20 * time.Second
	// While nothing changes, probes are repeated after proofTTL, or with a back-off up to maxProbeRetryDelay if
	// one has failed. containerd logs an error for each.
	proofTTL, maxProbeRetryDelay = 6 * time.Hour, 10 * time.Minute
)

// probeInputs has the values on which the result of the probes depends.
type probeInputs struct {
	runtime runtimeInfo
	files   [sha256.Size]byte
	receipt string
}

// probeFailure is a probe that the runtime has tried, and that has not reached the mesh.
type probeFailure struct {
	registry string
	reason   string // in the runtime's words
}

// probeResult is the outcome of the last probes.
type probeResult struct {
	inputs     probeInputs
	failure    *probeFailure // nil if all have reached the mesh
	retryDelay time.Duration
	expires    time.Time
}

// expireIfFailed ends the back-off, for a failure that an outage of the mesh may explain.
func (r *probeResult) expireIfFailed() {
	if r.failure != nil {
		r.expires = time.Time{}
	}
}

// probeIfDue returns the first registry whose pulls do not reach the mesh, or nil. An error means that the
// runtime did not answer.
func (a *Agent) probeIfDue(ctx context.Context, p plan, hostsDir string) (*probeFailure, error) {
	next := probeResult{inputs: probeInputs{a.runtime, a.cfg.Containerd.HashFiles(hostsDir), p.receipt}}
	if next.inputs == a.lastProbe.inputs {
		if time.Now().Before(a.lastProbe.expires) {
			return a.lastProbe.failure, nil
		}
		next.retryDelay = a.lastProbe.retryDelay
	}
	var err error
	if next.failure, err = probeRegistries(ctx, criSocket(a.cfg.RuntimeSocket), p); err != nil {
		return nil, err
	}
	if next.failure == nil {
		next.retryDelay, next.expires = 0, time.Now().Add(proofTTL)
	} else {
		next.retryDelay = backoff.Exponential{First: a.cfg.Interval, Max: maxProbeRetryDelay}.Next(next.retryDelay)
		next.expires = time.Now().Add(next.retryDelay)
	}
	a.lastProbe = next
	return next.failure, nil
}

// probeRegistries probes probeHost, and then each registry, because its file may have settings of others.
func probeRegistries(ctx context.Context, socket criSocket, p plan) (*probeFailure, error) {
	failure, err := probeRegistry(ctx, socket, probeHost, p.receipt)
	for _, registry := range p.Registries {
		isNameable := strings.ContainsAny(registry, ".:*") || registry == "localhost" // any other word means a user of Docker Hub
		if failure == nil && err == nil && isNameable && registry != probeHost {
			failure, err = probeRegistry(ctx, socket, registry, p.receipt)
		}
	}
	return failure, err
}

// probeRegistry asks the runtime for one probe; see admin.ProbeRepository. No cache can have its random tag.
func probeRegistry(ctx context.Context, socket criSocket, registry, receipt string) (*probeFailure, error) {
	var nonce [16]byte
	rand.Read(nonce[:])
	tag := admin.ProbeTagPrefix + base32.StdEncoding.WithPadding(base32.NoPadding).EncodeToString(nonce[:])
	image := strings.Replace(registry, "*", wildcardProbeHost, 1) + "/" + admin.ProbeRepository + ":" + tag
	pullCtx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := socket.pullImage(pullCtx, image)
	answer, hasAnswer := errors.AsType[criError](err)
	switch {
	case strings.Contains(string(answer), receipt):
		return nil, nil
	case hasAnswer:
		return &probeFailure{registry, shortenPullError(string(answer), image, tag)}, nil
	case err == nil:
		return &probeFailure{registry, "another server has answered"}, nil
	case pullCtx.Err() != nil && ctx.Err() == nil:
		return &probeFailure{registry, fmt.Sprintf("no result within %s", probeTimeout)}, nil
	}
	return nil, fmt.Errorf("the runtime at %s did not finish a probe: %w", socket, err)
}

// shortenPullError removes the name of a probe from containerd's error, so that equal failures have equal texts.
func shortenPullError(text, image, tag string) string {
	const maxLength = 300
	if _, rest, ok := strings.Cut(text, fmt.Sprintf("failed to pull and unpack image %q: ", image)); ok {
		text = rest
	}
	text = strings.NewReplacer(fmt.Sprintf("failed to resolve reference %q: ", image), "", "failed to resolve image: ", "", tag, "TAG").Replace(text)
	return strings.ToValidUTF8(text[:min(len(text), maxLength)], "")
}
