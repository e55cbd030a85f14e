package raftstore

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	walfs "github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/flotilla-registry/flotilla/internal/durable"
)

// finishRotation updates list if its last segment in dir is sealed. raft-wal seals a full or truncated segment by appending
// an index, and records that in the list afterwards. After a crash in between, it opens the log and refuses every append.
func finishRotation(dir string, list *types.PersistentState) error {
	if len(list.Segments) == 0 {
		return nil
	}
	last := &list.Segments[len(list.Segments)-1]
	if !last.SealTime.IsZero() {
		return nil
	}
	filer := segment.NewFiler(dir, readOnlyWALFiles{walfs.New()})
	tail, err := filer.RecoverTail(*last)
	if errors.Is(err, fs.ErrNotExist) { // raft-wal creates it
		return nil
	}
	if err != nil {
		return err
	}
	defer tail.Close()
	isSealed, indexStart, err := tail.Sealed()
	if err != nil || !isSealed {
		return err
	}
	sealed := *last
	sealed.SealTime = time.Now()
	sealed.IndexStart = indexStart
	sealed.MaxIndex = tail.LastIndex()
	if err := verifyIndex(filer, sealed, tail); durable.IsDamage(err) {
		return eraseIndex(filepath.Join(dir, segment.FileName(sealed)), indexStart)
	} else if err != nil {
		return err
	}
	*last = sealed
	list.Segments = append(list.Segments, types.SegmentInfo{
		ID: list.NextSegmentID, BaseIndex: sealed.MaxIndex + 1, MinIndex: sealed.MaxIndex + 1,
		Codec: sealed.Codec, SizeLimit: sealed.SizeLimit, CreateTime: sealed.SealTime,
	})
	list.NextSegmentID++
	return nil
}

// verifyIndex checks that the index of a sealed segment leads to the entries of tail, which has scanned the same file.
// raft-wal takes even an index that a power cut has torn for a seal.
func verifyIndex(filer *segment.Filer, sealed types.SegmentInfo, tail types.SegmentReader) (err error) {
	defer recoverAsError(&err)
	if sealed.MaxIndex < sealed.MinIndex {
		return types.ErrCorrupt
	}
	indexed, err := filer.Open(sealed)
	if err != nil {
		return err
	}
	defer indexed.Close()
	for i := sealed.MinIndex; i <= sealed.MaxIndex; i++ {
		want, wantErr := tail.GetLog(i)
		got, gotErr := indexed.GetLog(i)
		if err := errors.Join(wantErr, gotErr); err != nil {
			return err
		}
		isEqual := bytes.Equal(want.Bs, got.Bs)
		if err := errors.Join(want.Close(), got.Close()); err != nil || !isEqual {
			return types.ErrCorrupt
		}
	}
	return nil
}

// eraseIndex makes a segment end before the frame of a torn index. The write of that frame was never synced, so no
// acknowledged entry depends on it.
func eraseIndex(name string, indexStart uint64) error {
	f, err := os.OpenFile(name, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil {
		err = errors.Join(f.Truncate(int64(indexStart)-frameHeaderSize), f.Truncate(info.Size()), f.Sync())
	}
	return errors.Join(err, f.Close())
}
