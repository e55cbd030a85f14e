package oci

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
)

type requestIDKey struct{}

// WithRequestID returns a context with the ID that identifies a client request in the logs of all
// nodes involved.
func WithRequestID(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, requestIDKey{}, id)
}

// RequestID returns the request ID in ctx, or "" if there is none.
func RequestID(ctx context.Context) string {
	id, _ := ctx.Value(requestIDKey{}).(string)
	return id
}

type dryRunKey struct{}

// WithDryRun returns a context in which changes of the metadata are checked but not committed, or with false are committed again.
func WithDryRun(ctx context.Context, isDryRun bool) context.Context {
	return context.WithValue(ctx, dryRunKey{}, isDryRun)
}

// IsDryRun reports whether ctx belongs to a request that must change nothing.
func IsDryRun(ctx context.Context) bool {
	isDryRun, _ := ctx.Value(dryRunKey{}).(bool)
	return isDryRun
}

type startRecorderKey struct{}

// WithStartRecorder returns a context in which RecordStart calls record, once.
func WithStartRecorder(ctx context.Context, record func(subject string)) context.Context {
	// Unlike a wait for sync.Once, one for a channel lets the simulated clock of tests advance.
	var hasBegun atomic.Bool
	done := make(chan struct{})
	return context.WithValue(ctx, startRecorderKey{}, func(subject string) {
		if !hasBegun.Swap(true) {
			record(subject)
			close(done)
		}
		<-done
	})
}

// RecordStart enters a long request into the audit trail before its changes, so that no crash can leave them unrecorded.
// subject must not be empty. Each call waits until that is done. All calls must have returned when the request ends.
func RecordStart(ctx context.Context, subject string) {
	if record, hasRecorder := ctx.Value(startRecorderKey{}).(func(string)); hasRecorder {
		record(subject)
	}
}

// PassedHeader is sent to an upstream. It lists the meshes that the request has passed through, in
// order and separated by commas. A mesh that finds its own ID in the list has detected a loop.
const PassedHeader = "Flotilla-Passed"

// OwnMeshHeader marks the refusal of a request whose sender, the last mesh in PassedHeader, is the receiving mesh itself.
const OwnMeshHeader = "Flotilla-Own-Mesh"

// CachedOnlyHeader is a mesh's answer to the parameter "pattern" of a catalog request. It is "true" if
// the mesh mirrors the matching repositories and lists only those that it has cached, and otherwise "false".
const CachedOnlyHeader = "Flotilla-Cached-Only"

// SizeHeader is set on a delta response, and gives the size of the blob that the delta reconstructs.
const SizeHeader = "Flotilla-Size"

// maxMeshHops limits how many meshes a request may pass through. Real chains are much shorter.
const maxMeshHops = 16

type passedKey struct{}

// WithPassed returns a context that records the meshes that a request has passed through.
func WithPassed(ctx context.Context, meshes []string) context.Context {
	if len(meshes) == 0 {
		return ctx
	}
	return context.WithValue(ctx, passedKey{}, meshes)
}

// Passed returns the meshes that the request passed through before it reached this one.
func Passed(ctx context.Context) []string {
	meshes, _ := ctx.Value(passedKey{}).([]string)
	return meshes
}

// ParsePassed parses the value of PassedHeader.
func ParsePassed(value string) (meshes []string) {
	for one := range strings.SplitSeq(value, ",") {
		one = strings.TrimSpace(one)
		if one != "" && len(meshes) <= maxMeshHops {
			meshes = append(meshes, one)
		}
	}
	return meshes
}

// CheckPassed returns ErrNameUnknown if the request has already passed through this mesh, or through
// too many others.
func CheckPassed(ctx context.Context, mesh string) error {
	switch passed := Passed(ctx); {
	case slices.Contains(passed, mesh):
		return ErrNameUnknown.Because("this registry does not have the repository, and the request came from itself: its upstreams lead back to it")
	case len(passed) > maxMeshHops:
		return ErrNameUnknown.Because("the request has passed more than %d registries", maxMeshHops)
	}
	return nil
}

// Upload identifies an upload session. Repo is the repository in which the session started, or the
// result of BindUpload for it. The session cannot be found with any other Repo.
type Upload struct {
	Repo string
	ID   string
}

// BindUpload returns an Upload.Repo that also ties the session to the account that started it. The
// result is unambiguous because repository names cannot contain "@".
func BindUpload(repo, account string) string { return repo + "@" + account }

// UploadOwner returns the account in a result of BindUpload, or "" if there is none.
func UploadOwner(repo string) string {
	_, account, _ := strings.Cut(repo, "@")
	return account
}

type chunkLengthKey struct{}

// WithChunkLength returns a context that tells a store how many bytes the client has announced for the body of
// an upload request. The store can then refuse a body that cannot fit before it evicts anything.
func WithChunkLength(ctx context.Context, length int64) context.Context {
	return context.WithValue(ctx, chunkLengthKey{}, length)
}

// ChunkLength returns the length that WithChunkLength has set if that is positive, and otherwise -1.
func ChunkLength(ctx context.Context) int64 {
	if length, _ := ctx.Value(chunkLengthKey{}).(int64); length > 0 {
		return length
	}
	return -1
}
