package state

import "io"

// StreamWithoutSetting is like Stream, but leaves out one setting. size is the length of that stream in bytes.
func (c *Checkpoint) StreamWithoutSetting(name string) (_ io.ReadCloser, size int64, _ error) {
	key := settingKey(name)
	size = c.Size
	_, err := get(c.db, key, func(value []byte) error {
		size -= int64(prefixedLen(len(key)) + prefixedLen(len(value)))
		return nil
	})
	if err != nil {
		return nil, 0, err
	}
	encoder, err := newStreamEncoder(c.db)
	if err != nil {
		return nil, 0, err
	}
	encoder.omittedKey = key
	return encoder, size, nil
}
