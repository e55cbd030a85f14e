package metadata

import (
	"context"
	"io"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// BucketSettingPrefix begins the key of the setting that names the bucket. Deleting it removes all marks.
const BucketSettingPrefix = state.BucketSettingPrefix

// BucketSave is a step of a save into the mesh's bucket.
type BucketSave struct {
	ID            string // the same in all steps
	BeginsIn      string // in the first step, the key of the bucket's setting
	AddSnapshots  []string
	DropSnapshots []string
	Blobs         []digest.Digest // those that must stay are marked as saved
	Result        []byte          // unless empty, it replaces that of the last save; up to 4 KiB
}

// BucketTakeOver makes a restore adopt the bucket that holds the backup.
type BucketTakeOver = state.BucketTakeOver

// IsInBucket reports from the local replica whether d is marked as saved.
func (c *Catalog) IsInBucket(d digest.Digest) (bool, error) {
	isSaved, err := c.state.IsInBucket(d)
	return isSaved, wrapReadError("marks of the bucket", err)
}

// BucketSaves returns from the local replica the sorted names of the snapshots that this mesh has begun, and the result
// of the last save.
func (c *Catalog) BucketSaves() (snapshots []string, result []byte, _ error) {
	snapshots, result, err := c.state.BucketSaves()
	return snapshots, result, wrapReadError("saves into the bucket", err)
}

// BucketSaveID returns from the local replica the ID of the save that has begun last, or "".
func (c *Catalog) BucketSaveID() (string, error) {
	id, err := c.state.BucketSaveID()
	return id, wrapReadError("saves into the bucket", err)
}

// RecordBucketSave returns ErrConflict if another save has begun since this one, or the mesh has left the bucket.
func (c *Catalog) RecordBucketSave(ctx context.Context, step BucketSave) error {
	op := &wire.BucketSave{
		Id: step.ID, BeginsIn: step.BeginsIn, AddSnapshots: step.AddSnapshots, DropSnapshots: step.DropSnapshots,
		Blobs: digestStrings(step.Blobs), Result: step.Result,
	}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_BucketSave{BucketSave: op}})
	return wrapWrite("record save into the bucket", err)
}

// RecordBucketLoss removes the marks of ds. asOf is the result of Applied from before their objects were examined; a blob
// that was saved again since then keeps its mark.
func (c *Catalog) RecordBucketLoss(ctx context.Context, ds []digest.Digest, asOf uint64) error {
	op := &wire.BucketLoss{Blobs: digestStrings(ds), AsOf: asOf}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_BucketLoss{BucketLoss: op}})
	return wrapWrite("record loss in the bucket", err)
}

// BucketBlob is a digest whose object, if there is one, must stay in the bucket.
type BucketBlob = state.BucketBlob

// BucketBlobs lists up to n of them from the local replica, in their order. from is the first one to consider, or "".
func (c *Catalog) BucketBlobs(from digest.Digest, n int) ([]BucketBlob, error) {
	blobs, err := c.state.BucketBlobs(from, n)
	return blobs, wrapReadError("blobs of the bucket", err)
}

// BucketFaults returns from the local replica the finding about each object that has a recorded fault.
func (c *Catalog) BucketFaults() (map[digest.Digest][]byte, error) {
	findings, err := c.state.BucketFaults()
	return findings, wrapReadError("faults of the bucket", err)
}

// RecordBucketFaults stores findings of up to 4 KiB about the objects of marked blobs. An empty one ends a fault, as does
// a new mark. asOf is as for RecordBucketLoss.
func (c *Catalog) RecordBucketFaults(ctx context.Context, findings map[digest.Digest][]byte, asOf uint64) error {
	op := &wire.BucketFaults{AsOf: asOf}
	for d, finding := range findings {
		op.Faults = append(op.Faults, &wire.BucketFault{Blob: d.String(), Finding: finding})
	}
	_, err := c.write(ctx, &wire.Command{Op: &wire.Command_BucketFaults{BucketFaults: op}})
	return wrapWrite("record faults of the bucket", err)
}

// TakeOverBucket is Restore for a backup whose blobs stay in their bucket.
func (c *Catalog) TakeOverBucket(ctx context.Context, r io.Reader, placed time.Time, bucket BucketTakeOver) error {
	return c.restore(ctx, r, restoreOptions{deadline: c.commitDeadline(placed), takeOver: &bucket})
}

func digestStrings(ds []digest.Digest) (texts []string) {
	for _, d := range ds {
		texts = append(texts, d.String())
	}
	return texts
}
