package queue

// SizeClass groups blobs by size. A blob never has to wait for those of a larger class, which may take minutes.
type SizeClass int

// The classes from smallBlobs on match the lanes in which a mesh computes deltas.
const (
	smallestBlobs SizeClass = iota
	tinyBlobs
	smallBlobs
	mediumBlobs
	largeBlobs
	sizeClasses
)

// ClassifySize returns the class of a blob of so many bytes.
func ClassifySize(bytes int64) SizeClass {
	switch {
	case bytes <= 64<<10:
		return smallestBlobs
	case bytes <= 1<<20:
		return tinyBlobs
	case bytes <= 4<<20:
		return smallBlobs
	case bytes <= 32<<20:
		return mediumBlobs
	}
	return largeBlobs
}
