package archivecmd

import (
	"fmt"
	"io"
	"os"
	"time"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-registry/flotilla/cmd/flotilla/progress"
)

// progressReader reads a backup archive, and shows the progress on a terminal.
type progressReader struct {
	io.Reader
	bar        *progress.Bar
	verb       string
	bytes      int64 // bytes read so far
	totalBytes int64 // expected size; 0 if unknown
	startTime  time.Time

	// If only the number of blobs is known in advance, the bar counts blobs instead of bytes.
	blobs, totalBlobs int64
}

// newProgressReader wraps an archive. The caller calls bar.End when it is done.
func newProgressReader(archive io.Reader, verb string, totalBytes int64) *progressReader {
	return &progressReader{Reader: archive, bar: progress.On(os.Stderr), verb: verb, totalBytes: totalBytes, startTime: time.Now()}
}

// Read implements io.Reader.
func (t *progressReader) Read(p []byte) (int, error) {
	n, err := t.Reader.Read(p)
	t.bytes += int64(n)
	if t.bar.Due() || (t.totalBytes > 0 && t.bytes == t.totalBytes && n > 0) {
		t.drawBar()
	}
	return n, err
}

func (t *progressReader) drawBar() {
	done := t.bytes
	total := t.totalBytes
	text := t.verb + " " + cli.FormatSize(t.bytes)
	switch {
	case t.totalBytes > 0:
		text += " of " + cli.FormatSize(t.totalBytes)
	case t.totalBlobs > 0:
		done, total = t.blobs, t.totalBlobs
		text += fmt.Sprintf(", %d of about %s", t.blobs, cli.Pluralize(t.totalBlobs, "blob"))
	}
	// During the first second, the rate only reflects buffering.
	if spent := time.Since(t.startTime); spent > time.Second && t.bytes > 0 {
		rate := float64(t.bytes) / spent.Seconds()
		text += fmt.Sprintf(", %s/s", cli.FormatSize(int64(rate)))
		if t.totalBytes > t.bytes {
			text += ", " + cli.FormatTimeLeft(time.Duration(float64(t.totalBytes-t.bytes)/rate*float64(time.Second)))
		}
	}
	t.bar.Show(done, total, text)
}
