package disk

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// keepNamed gives the Store a site's list with the named blobs. "-" stands for no list.
func (d *fakeDisk) keepNamed(names string) {
	if names == "-" {
		d.KeepPartials(nil)
		return
	}
	listed := map[digest.Digest]bool{}
	for name := range strings.FieldsSeq(names) {
		listed[digest.FromString(name)] = true
	}
	d.KeepPartials(listed)
}

func TestWorthOfAPart(t *testing.T) {
	const window = partialRetryWindow
	for _, row := range []struct {
		name       string
		lists      []string // half a window apart
		age        time.Duration
		isResumed  bool
		isReopened bool
		want       partialWorth
	}{
		{name: "recent", age: window - time.Second, want: wantedPartial},
		{name: "idle", age: window, want: stalePartial},
		{name: "from the future", age: -window, want: stalePartial},
		{name: "of an earlier process", age: time.Second, isReopened: true, want: wantedPartial},
		{name: "listed and idle", lists: []string{"blob"}, age: window, want: wantedPartial},
		{name: "recent at a site", lists: []string{""}, want: wantedPartial},
		{name: "idle at a site", lists: []string{""}, age: window, want: unwantedPartial},
		{name: "of an earlier process at a site", lists: []string{""}, age: time.Second, isReopened: true, want: unwantedPartial},
		{name: "withdrawn", lists: []string{"blob", ""}, want: unwantedPartial},
		{name: "withdrawn before the last list", lists: []string{"blob", "", ""}, want: unwantedPartial},
		{name: "withdrawn long ago", lists: []string{"blob", "", "", ""}, want: wantedPartial},
		{name: "withdrawn, and then asked for", lists: []string{"blob", ""}, isResumed: true, want: wantedPartial},
		{name: "the site follows no more", lists: []string{"blob", "-"}, want: wantedPartial},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			for _, list := range row.lists {
				time.Sleep(window / 2)
				d.keepNamed(list)
			}
			d.openedAt = time.Now().Add(-time.Hour)
			if row.isReopened {
				d.openedAt = time.Now()
			}
			blob := d.addPart("blob", block, row.age)
			if row.isResumed {
				d.wanted.noteDownload(blob)
			}

			if got := d.judgePartial(d.listIdlePartials()[0]); got != row.want {
				t.Errorf("the part is worth %d, want %d", got, row.want)
			}
			if freed := d.removeUnwantedPartials(); (freed == block) != (row.want == unwantedPartial) || len(d.listIdlePartials()) != int(1-freed/block) {
				t.Errorf("removing the unwanted parts frees %d bytes, want its block only if it is unwanted", freed)
			}
		})
	}
}

func TestWithdrawnDownloadCountsOnlyWithoutReaders(t *testing.T) {
	runFakeDisk(t, "for a while", Config{}, func(t *testing.T, d *fakeDisk) {
		f := d.addFill("blob", 1)
		for _, step := range []struct {
			name   string
			change func()
			want   bool
		}{
			{"listed", func() { d.keepNamed("blob") }, false},
			{"listed again", func() { d.keepNamed("blob") }, false},
			{"withdrawn", func() { d.keepNamed("") }, true},
			{"read by a client", func() { f.readers = 1 }, false},
			{"left by it", func() { f.readers = 0 }, true},
			{"withdrawn long ago", func() { time.Sleep(partialRetryWindow) }, false},
		} {
			step.change()
			if got := d.HasWithdrawnDownload(); got != step.want {
				t.Errorf("a download that is %s counts: %t, want %t", step.name, got, step.want)
			}
		}
	})
}

func TestFailedDownloadKeepsItsPartOnlyIfItCanResume(t *testing.T) {
	for _, row := range []struct {
		name, list             string
		err                    error
		isStarved, isTemporary bool
		wantKept, wantDropped  bool
	}{
		{name: "a broken link", list: "blob", err: oci.ErrUnavailable, isStarved: true, wantKept: true},
		{name: "a file that cannot resume", err: oci.ErrUnavailable, isTemporary: true},
		{name: "a wrong digest", list: "blob", err: oci.ErrDigestInvalid},
		{name: "a full disk", err: oci.ErrDiskFull, isStarved: true},
		{name: "a full disk at a site", list: "blob", err: oci.ErrDiskFull, isStarved: true, wantKept: true, wantDropped: true},
		{name: "a failed write at a site", list: "blob", err: oci.ErrDiskFull},
	} {
		runFakeDisk(t, row.name, Config{}, func(t *testing.T, d *fakeDisk) {
			d.keepNamed(row.list)
			f := &fill{digest: digest.FromString("blob"), resumable: !row.isTemporary}
			f.isStarved.Store(row.isStarved)
			var err error
			f.file, err = d.createFillFile(f, minResumableSize)
			must(t, err)
			must(t, f.file.Close())

			d.keepOrRemovePartial(f, row.err)

			info, err := os.Stat(f.file.Name())
			if (err == nil) != row.wantKept || (err == nil && info.Size() > 0) {
				t.Errorf("the file gives %v, want it kept as it is: %t", err, row.wantKept)
			}
			if got := d.DropStarvedPartial(); got != row.wantDropped {
				t.Errorf("a starved part is dropped: %t, want %t", got, row.wantDropped)
			}
		})
	}
	runFakeDisk(t, "a small blob", Config{}, func(t *testing.T, d *fakeDisk) {
		file, err := d.createFillFile(&fill{digest: digest.FromString("blob"), resumable: true}, minResumableSize-1)
		must(t, err)
		must(t, file.Close())
		d.wantLeft("blob", "")
	})
}

func TestSmallestStarvedPartGoesFirst(t *testing.T) {
	runFakeDisk(t, "and no other", Config{}, func(t *testing.T, d *fakeDisk) {
		const all = "large small larger withdrawn journal fed"
		d.keepNamed(all)
		d.addPart("large", 3*block, 3*time.Minute)
		d.addPart("small", 2*block, 2*time.Minute)
		d.addPart("larger", 4*block, time.Minute)
		d.addPart("withdrawn", block, 0)
		d.addPartialFile("journal", journalSuffix, block, 0)
		d.addPart("fed", block, 0)
		for name := range strings.FieldsSeq(strings.TrimSuffix(all, "fed")) {
			f := &fill{digest: digest.FromString(name)}
			f.isStarved.Store(true)
			d.wanted.keepStarved(f)
		}
		d.keepNamed("large small larger journal fed")

		for _, want := range []string{"large larger withdrawn journal fed", "larger withdrawn journal fed", "withdrawn journal fed", "withdrawn journal fed"} {
			d.DropStarvedPartial()
			d.wantLeft(all, want)
		}
	})
}

func TestRemovedFilesLeaveTheCapacityAtOnce(t *testing.T) {
	for name, remove := range map[string]func(*fakeDisk){
		"an unwanted part": func(d *fakeDisk) {
			d.keepNamed("")
			d.removeUnwantedPartials()
		},
		"a stale part":   func(d *fakeDisk) { d.removeIdlePartials(1) },
		"an idle upload": func(d *fakeDisk) { d.RemoveIdleUploads() },
		"a starved part": func(d *fakeDisk) {
			d.wanted.starved = map[digest.Digest]bool{digest.FromString("part"): true}
			d.DropStarvedPartial()
		},
	} {
		runFakeDisk(t, name, Config{Capacity: 2 * block}, func(t *testing.T, d *fakeDisk) {
			d.addPart("part", block, time.Hour)
			d.addUpload("upload", block, time.Minute)
			d.recountTempFiles()

			remove(d)

			if free, _, err := d.Free(); free != block || err != nil {
				t.Errorf("%d bytes are free, %v; want one block", free, err)
			}
		})
	}
}
