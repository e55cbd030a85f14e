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

// BackupHasSetting reports whether a stream has the named setting. It reads only as far as that setting's
// place, and so does not verify the stream.
func BackupHasSetting(stream io.Reader, name string) (bool, error) {
	d, err := newStreamDecoder(stream)
	if err != nil {
		return false, err
	}
	wanted := string(settingKey(name))
	for {
		key, _, err := d.nextRecord()
		if err == io.EOF {
			return false, nil
		}
		if err != nil || string(key) >= wanted {
			return string(key) == wanted, err
		}
	}
}
