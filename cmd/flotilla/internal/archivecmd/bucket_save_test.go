package archivecmd

import (
	"io"
	"strings"
	"testing"
)

func TestSaveKeepsSnapshotsUntilACloneCanNoticeTheOriginal(t *testing.T) {
	// The flags --watch and --verify exclude each other, which is checked later.
	for flags, want := range map[string]string{
		"--keep-for 179m":           "add --no-clones",
		"--keep-for 1d --every 9h":  "add --no-clones",
		"--keep-for 3h":             "omit --watch",
		"--every 2d":                "omit --watch",
		"--keep-for 0s --no-clones": "omit --watch",
	} {
		c := bucketSaveCommand()
		c.SetErr(io.Discard)
		if err := c.ParseFlags(strings.Fields(flags + " --watch --verify")); err != nil {
			t.Fatal(err)
		}
		if err := c.RunE(c, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", flags, err, want)
		}
	}
}
