package raftstore

import (
	"encoding/binary"
	"fmt"
	"os"

	"github.com/hashicorp/raft-wal/types"
	"go.etcd.io/bbolt"
)

// The layout of a bbolt file, whose numbers are in the machine's byte order.
const (
	pageHeaderSize   = 16 // ID (8 bytes), flags (2), number of elements (2), overflow pages (4)
	leafElementSize  = 16 // flags, offset of the key from the element, size of the key, size of the value (4 bytes each)
	bucketHeaderSize = 16 // root page, or 0 if the page follows inline (8 bytes); sequence (8)
	leafPageFlag     = 0x02
)

var errBadRootPage = fmt.Errorf("%w: the root page", types.ErrCorrupt)

// checkBucketBounds returns an error if a bucket of the root page points outside itself. bbolt copies such records to
// the heap and follows their offsets unchecked. A stray pointer into the heap can end the process without a panic.
func checkBucketBounds(tx *bbolt.Tx) error {
	f, err := os.Open(tx.DB().Path())
	if err != nil {
		return err
	}
	defer f.Close()
	page := make([]byte, tx.DB().Info().PageSize) // an inline bucket takes at most a quarter of it, and there are two
	offset := int64(tx.Cursor().Bucket().Root()) * int64(len(page))
	if _, err := f.ReadAt(page, offset); err != nil {
		return fmt.Errorf("%w: %w", errBadRootPage, err)
	}
	buckets, err := listLeafValues(page)
	if err != nil {
		return err
	}
	for _, bucket := range buckets {
		if len(bucket) < bucketHeaderSize {
			return errBadRootPage
		}
		if isInline := binary.NativeEndian.Uint64(bucket) == 0; !isInline {
			continue
		}
		if _, err := listLeafValues(bucket[bucketHeaderSize:]); err != nil {
			return err
		}
	}
	return nil
}

// listLeafValues returns the values of a leaf page, or an error if a record does not lie within it.
func listLeafValues(page []byte) (values [][]byte, _ error) {
	order := binary.NativeEndian
	if len(page) < pageHeaderSize || order.Uint16(page[8:]) != leafPageFlag {
		return nil, errBadRootPage
	}
	count := int(order.Uint16(page[10:]))
	if pageHeaderSize+count*leafElementSize > len(page) {
		return nil, errBadRootPage
	}
	for i := range count {
		element := page[pageHeaderSize+i*leafElementSize:]
		start := int64(order.Uint32(element[4:])) + int64(order.Uint32(element[8:]))
		end := start + int64(order.Uint32(element[12:]))
		if end > int64(len(element)) {
			return nil, errBadRootPage
		}
		values = append(values, element[start:end])
	}
	return values, nil
}
