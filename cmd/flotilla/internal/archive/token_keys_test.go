package archive

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// archiveWithSetting returns an archive whose metadata has one empty setting.
func archiveWithSetting(name, value string) []byte {
	key := "\x05" + name
	stream := append([]byte("flotilla\x01\x04\x00\x00\x00\x00"), byte(len(key)))
	stream = append(stream, key...)
	stream = append(stream, byte(2+len(value)), 1, byte(len(value))) // the record's length, the revision, the value's length
	stream = append(stream, value+"\x00"...)
	stream = binary.BigEndian.AppendUint64(stream, 1)
	sum := sha256.Sum256(stream)
	stream = append(stream, sum[:]...)
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	must(0, w.WriteHeader(&tar.Header{Name: admin.BackupMetadataEntry, Size: int64(len(stream))}))
	must(w.Write(stream))
	must(0, w.Close())
	return out.Bytes()
}

func TestTokenKeysOfAnOlderNodeAreFound(t *testing.T) {
	d := newTestDirectory(t)
	for setting, want := range map[string]bool{"auth/roster": false, admin.TokenKeysSetting: true, "webhook/a": false} {
		archive := archiveWithSetting(setting, "")
		inFile := must(Check(bytes.NewReader(archive), func() {})).HasTokenKeys
		inDirectory := must(d.Add(t.Context(), fetching(archive), d.now)).HasTokenKeys
		if inFile != want || inDirectory != want {
			t.Errorf("%s: %t in a file, %t in a directory", setting, inFile, inDirectory)
		}
	}
}
