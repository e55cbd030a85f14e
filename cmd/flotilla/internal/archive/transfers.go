package archive

import (
	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/bulk"
)

const (
	// maxBufferedSize is the size in bytes of the largest blob that a transfer holds in memory. Larger ones are streamed.
	maxBufferedSize = minPartSize
	// transferMemory is how many bytes all transfers of a store may hold together. With the garbage that they leave, the
	// command stays under 100 MiB.
	transferMemory = 3 * minPartSize

	bucketTransfers = 32 // at once, to hide the round trips
	diskTransfers   = 1  // more would make a hard disk seek

	// bucketDeletions have a budget of their own, because a deletion needs neither memory nor bandwidth.
	bucketDeletions = 32
)

// newTransferBudget returns the budget of a store.
func newTransferBudget(maxTransfers int64) bulk.Budget {
	return bulk.NewBudget(transferMemory, maxTransfers)
}

// budgetForDeletions returns a budget of its own for the deletions in a bucket, and that of the transfers for a disk.
func budgetForDeletions(transfers bulk.Budget) bulk.Budget {
	if transfers.IsSerial() {
		return transfers
	}
	return newTransferBudget(bucketDeletions)
}

// sizeOf returns 0 for a blob that s does not list.
func (s blobSizes) sizeOf(d digest.Digest) int64 { return s[d] }
