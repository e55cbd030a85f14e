package durable

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/internal/test/disktrace"
)

func TestCopyIsWrittenLastAndRemovedFirst(t *testing.T) {
	dir := t.TempDir()
	name := filepath.Join(dir, "f")
	for _, content := range []string{"", "first", "second", ""} {
		write := func() error { return WriteWithCopy(name, []byte(content)) }
		disktrace.ExpectFailure(t, dir, "rename * f", write)
		disktrace.ExpectOrder(t, dir, write, "rename * f", "sync .", "rename * f.copy", "sync .")
		if calls := disktrace.Record(t, dir, write); len(calls) > 0 {
			t.Errorf("the same content is written again: %q", calls)
		}
	}
	remove := func() error { return RemoveWithCopy(name) }
	disktrace.ExpectFailure(t, dir, "remove f.copy", remove)
	disktrace.ExpectOrder(t, dir, remove, "remove f.copy", "sync .", "remove f", "sync .")
	must(t, remove())
}

func TestCopyReplacesOnlyADamagedFile(t *testing.T) {
	const missing, unreadable = "(missing)", "(unreadable)"
	replace := func(name, content string) {
		must(t, os.Remove(name))
		switch content {
		case missing:
		case unreadable:
			must(t, os.Symlink(name, name))
		default:
			must(t, os.WriteFile(name, []byte(content), 0o600))
		}
	}
	for name, row := range map[string]struct {
		written, file, copy string // an empty copy stays as it was written
		isMarker            bool   // the file is plausible when it is empty
		want                string
	}{
		"whole":                     {written: "ok 0", file: "ok 0", want: "ok 0"},
		"whole, though implausible": {written: "?", file: "?", want: "?"},
		"implausible":               {written: "?", file: "bad", want: "?"},
		"emptied":                   {written: "ok 0", file: "", want: "ok 0"},
		"missing":                   {written: "ok 0", file: missing, want: "ok 0"},
		"unreadable":                {written: "ok 0", file: unreadable, want: "ok 0"},
		"one flipped bit":           {written: "ok 0", file: "ok 1", want: "ok 0"},
		"an edit of two bits":       {written: "ok 0", file: "ok 3", want: "ok 3"},
		"an edit that shortens":     {written: "ok 00", file: "ok 1", want: "ok 1"},
		"no copy":                   {written: "ok 0", file: "bad", copy: missing, want: "bad"},
		"a wrong checksum":          {written: "ok 0", file: "bad", copy: "ok 0....", want: "bad"},
		"a copy of four zeros":      {written: "ok 0", file: "bad", copy: "\x00\x00\x00\x00", want: "bad"},
		"a missing marker":          {isMarker: true, file: missing, want: ""},
		"its copy is truncated":     {isMarker: true, file: missing, copy: "\x00", want: missing},
	} {
		path := filepath.Join(t.TempDir(), "f")
		must(t, WriteWithCopy(path, []byte(row.written)))
		replace(path, row.file)
		if row.copy != "" {
			replace(path+copySuffix, row.copy)
		}
		b, isFromCopy, err := ReadWithCopy(path, func(b []byte) bool { return row.isMarker || bytes.HasPrefix(b, []byte("ok")) })
		if err != nil {
			b = []byte(missing)
		}
		if string(b) != row.want || isFromCopy != (row.want != row.file) {
			t.Errorf("%s: %q, from the copy: %t, %v", name, b, isFromCopy, err)
		}
	}
}

func TestMarkerHasTheTimeOfItsOlderFile(t *testing.T) {
	for _, row := range []struct{ file, copy, want int64 }{{10, 20, 10}, {20, 10, 10}, {0, 20, 20}, {20, 0, 20}, {0, 0, 0}} { // 0 is missing
		name := filepath.Join(t.TempDir(), "f")
		for path, at := range map[string]int64{name: row.file, name + copySuffix: row.copy} {
			if at != 0 {
				must(t, os.WriteFile(path, nil, 0o600))
				must(t, os.Chtimes(path, time.Time{}, time.Unix(at, 0)))
			}
		}
		info, err := StatWithCopy(name)
		if errors.Is(err, fs.ErrNotExist) != (row.want == 0) || (err == nil && info.ModTime().Unix() != row.want) {
			t.Errorf("%+v: %v, %v", row, info, err)
		}
	}
}
