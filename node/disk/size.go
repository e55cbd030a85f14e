package disk

// Size returns the total bytes of the file system that holds path, so that a caller can choose a
// Reserve.
func Size(path string) (uint64, error) {
	_, total, err := diskSpace(path)
	return total, err
}
