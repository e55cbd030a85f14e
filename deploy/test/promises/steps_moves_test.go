//go:build linux && amd64

package promises

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"

	"github.com/flotilla-registry/flotilla/api/client"
)

// missingPattern finds the remedy in the refusal of an incomplete copy.
var missingPattern = regexp.MustCompile(`--accept-missing (\d+)`)

// copyBucket copies the sound objects to a new server. With how=renamed, the bucket has another name there.
func (w *world) copyBucket(_ context.Context, s step) error {
	name := w.bucket.name
	if s.how == "renamed" {
		name = fmt.Sprint("bucket-", len(w.allBuckets))
	}
	w.bucketCopy = w.bucket.startCopy(name)
	w.allBuckets = append(w.allBuckets, w.bucketCopy)
	return nil
}

// moveBucket applies the section for the last copy, while the old server refuses the nodes if how is "gone". With
// how=accept, it follows the remedy of a refusal. No image may be lost that the operator has not given up.
func (w *world) moveBucket(ctx context.Context, s step) error {
	to := w.bucketCopy
	if to == nil {
		return errors.New("the bucket has no copy")
	}

	w.bucket.isRetired.Store(s.how == "gone")
	err := w.applyMove(ctx, client.ApplyOptions{})
	remedy := missingPattern.FindStringSubmatch(fmt.Sprint(err))
	if remedy != nil && !w.hadDamage && len(w.findUncopied()) == 0 {
		return &violation{claimMoved, fmt.Errorf("a complete copy is refused: %w", err)}
	}
	if remedy != nil && s.how == "accept" {
		count, _ := strconv.Atoi(remedy[1]) // the pattern admits only digits
		err = w.acceptMissing(ctx, count)
	}
	w.bucket.isRetired.Store(err == nil)
	if err != nil {
		return err
	}

	w.bucket = to
	w.bucketCopy = nil
	w.saved = nil // the copy may lack the newest snapshot
	w.tally.add(string(claimMoved), 0, 1)
	return w.checkImages(ctx, s)
}

// applyMove repeats the request until it is known which server the mesh uses.
func (w *world) applyMove(ctx context.Context, options client.ApplyOptions) (answer error) {
	if err := require(ctx, func() error {
		answer = w.applySection(ctx, w.bucketCopy, w.relievedPlace, options)
		if isRefusal(answer) {
			return nil
		}
		return answer
	}); err != nil {
		return err
	}
	return answer
}

// acceptMissing moves to an incomplete copy, and excuses the images that it lacks.
func (w *world) acceptMissing(ctx context.Context, count int) error {
	if err := w.applyMove(ctx, client.ApplyOptions{AcceptedMissing: count}); err != nil {
		return err
	}

	w.hadDamage = true
	for _, b := range w.findUncopied() {
		w.damagedObjects[b.Digest] = b
		w.excuseUnlessOnDisk(b)
	}
	return nil
}

// findUncopied returns the blobs that the bucket has and its copy lacks, with the top layers of their images, by which
// those are excused.
func (w *world) findUncopied() (blobs []blob) {
	for _, images := range w.sent {
		for _, i := range images {
			for _, b := range i.listBlobs() {
				if w.bucket.isSound(b.Digest) && !w.bucketCopy.isSound(b.Digest) {
					blobs = append(blobs, b, i.topLayer())
				}
			}
		}
	}
	return blobs
}
