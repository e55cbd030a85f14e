package archivecmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

const notConfirmed = "add --yes"

// restoreArchive runs the command restore with an archive in a file, or on standard input if flags begins with a lone "-".
func restoreArchive(t *testing.T, node *fakeNode, archive, flags string) outcome {
	path := filepath.Join(files{"b": archive}.write(t), "b")
	args := strings.Fields(flags)
	if len(args) == 0 || args[0] != standardStream {
		return node.execute(t, RestoreCommand(), append(args, path)...)
	}

	stdin := os.Stdin
	defer func() { os.Stdin = stdin }()
	os.Stdin = must(os.Open(path))
	defer os.Stdin.Close()
	return node.execute(t, RestoreCommand(), args...)
}

func TestRestoreOfAnArchiveNeedsConfirmationAndAllBlobs(t *testing.T) {
	metadata := linking("layer").encode()
	whole := archiveOf(metadata, admin.BackupReport{}, "layer")
	incomplete := archiveOf(metadata, lacking("layer"))
	damaged := strings.Replace(whole, "layer", "LAYER", 1)
	ofLaterVersion := archiveOf("flotilla of a later version", admin.BackupReport{})

	for name, row := range map[string]struct {
		archive, flags, refused string
		want                    expectation
	}{
		"preview":               {whole, "", "", expectation{err: notConfirmed, says: "b holds|and 1 blob|mesh at NODE|old mesh's secret", omits: "refus|thawed"}},
		"preview of a refusal":  {whole, "", restoreCheck, expectation{err: "removed the cause", says: "would be refused"}},
		"preview in JSON":       {whole, "--json", restoreCheck, expectation{err: notConfirmed, says: `"refusal"`, omits: "would be restored"}},
		"dry run":               {whole, "--yes --dry-run", "", expectation{says: "would be restored"}},
		"confirmed":             {whole, "--yes", "", expectation{change: fullRestore, body: whole, says: "restored the metadata"}},
		"confirmed in JSON":     {whole, "--yes --json", "", expectation{change: fullRestore, says: `"blobs"`}},
		"refused":               {whole, "--yes", fullRestore, expectation{change: fullRestore, err: "the node refuses", omits: "restored"}},
		"incomplete":            {incomplete, "--yes", "", expectation{err: "--allow-incomplete", says: "missing: "}},
		"incomplete in dry run": {incomplete, "--dry-run", "", expectation{err: "--allow-incomplete"}},
		"damaged":               {damaged, "--yes", "", expectation{err: "--allow-incomplete"}},
		"allowed":               {incomplete, "--yes --allow-incomplete", "", expectation{change: bestEffortRestore, body: incomplete}},
		"allowed, unconfirmed":  {incomplete, "--allow-incomplete", "", expectation{err: notConfirmed}},
		"truncated":             {whole[:1024], "--yes", "", expectation{err: "not a complete backup"}},
		"unreadable":            {ofLaterVersion, "", "", expectation{err: "later version"}},
		"unreadable, confirmed": {ofLaterVersion, "--yes", "", expectation{change: fullRestore, body: ofLaterVersion}},
		"unreadable, incomplete": {
			archiveOf("flotilla of a later version", lacking("layer")), "--yes", "", expectation{err: "--allow-incomplete"},
		},
		"with a snapshot":  {whole, "--yes --snapshot " + newest, "", expectation{err: "needs a directory"}},
		"piped":            {whole, "-", "", expectation{err: notConfirmed, says: "standard input holds"}},
		"piped, damaged":   {damaged, "-", "", expectation{err: "--allow-incomplete"}},
		"piped, confirmed": {whole, "- --yes", "", expectation{change: fullRestore, body: whole}},
	} {
		t.Run(name, func(t *testing.T) {
			node := startNode(t, nil, row.refused)

			got := restoreArchive(t, node, row.archive, row.flags)

			row.want.check(t, got, node)
		})
	}
}

func TestRestorePassesOnTheResultOfTheNode(t *testing.T) {
	const warnings = "warning: few copies\nwarning: no quorum\n|passwords must be entered again"
	for flags, result := range map[string]string{"--yes": "and 2 blobs", "--yes --json": `"blobs":2`} {
		node := startNode(t, map[string]string{fullRestore: `{"blobs": 2, "warning": "few copies\nno quorum"}`}, "GET /upstreams")

		got := restoreArchive(t, node, archiveOf(linking().encode(), admin.BackupReport{}), flags)

		expectation{change: fullRestore, says: result + "|" + warnings}.check(t, got, node)
	}
}

func TestRestoreFromAPipeWritesOnlyJSONToStandardOutput(t *testing.T) {
	archive := archiveOf(linking().encode(), admin.BackupReport{})

	if got := restoreArchive(t, startNode(t, nil, ""), archive, "- --yes"); got.stdout != "" {
		t.Errorf("without --json, the output is %q, want none", got.stdout)
	}
	if got := restoreArchive(t, startNode(t, nil, ""), archive, "- --yes --json"); got.err != nil {
		t.Errorf("with --json, the command returned %v, want success", got.err)
	}
}

func TestRestoreExplainsAMistypedURL(t *testing.T) {
	node := startNode(t, nil, "")

	got := node.execute(t, RestoreCommand(), "s3:/bucket/a")

	expectation{err: "the only URL for backups"}.check(t, got, node)
}

func TestRestoreOfASnapshotNeedsConfirmationAndAllBlobs(t *testing.T) {
	whole := directoryOf(map[string]records{newest: linking("layer")})
	withOlder := directoryOf(map[string]records{older: linking(), newest: linking("layer")})
	incomplete := directoryOf(map[string]records{newest: linking("layer", "gone").withImage("gone")})
	incompleteWithOlder := directoryOf(map[string]records{older: linking("layer"), newest: linking("gone")})
	withLost := directoryOf(map[string]records{older: linking("layer"), newest: linking("gone").withImage("gone").withLost("gone")})
	withUnreadable := directoryOf(map[string]records{newest: linking("layer")})
	withUnreadable["snapshots/"+newest+"/info.json"] = `{"unreadable": {"` + digest.FromString("layer").String() + `": "timeout"}}`

	for name, row := range map[string]struct {
		directory files
		flags     string
		want      expectation
	}{
		"preview":                {whole, "", expectation{err: notConfirmed, says: "checks only that the blobs exist", omits: "Others|warning"}},
		"preview in JSON":        {withOlder, "--json", expectation{err: notConfirmed, says: `"snapshot":"` + newest}},
		"preview with others":    {withOlder, "", expectation{err: notConfirmed, says: "Using snapshot " + newest + "|--snapshot: " + older, omits: "warning"}},
		"preview of another":     {withOlder, "--snapshot " + older, expectation{err: notConfirmed, says: older + " holds", omits: "checks only"}},
		"confirmed":              {withOlder, "--yes", expectation{change: fullRestore, body: blobFile("layer"), omits: "preview|Others"}},
		"with an unreadable one": {withUnreadable, "--yes", expectation{change: fullRestore, says: newest + " has 1 blob that could not be read"}},
		"incomplete":             {incomplete, "--yes", expectation{err: "--allow-incomplete", says: "missing: app@", omits: "the newest that can"}},
		"an older one is whole":  {incompleteWithOlder, "--yes", expectation{err: "--allow-incomplete", says: newest + " cannot restore|can is --snapshot " + older}},
		"lost in the mesh":       {withLost, "--yes", expectation{change: fullRestore, says: "can is --snapshot " + older}},
		"allowed":                {incomplete, "--yes --allow-incomplete", expectation{change: bestEffortRestore}},
	} {
		t.Run(name, func(t *testing.T) {
			node := startNode(t, nil, "")

			got := node.execute(t, RestoreCommand(), append(strings.Fields(row.flags), row.directory.write(t))...)

			row.want.check(t, got, node)
		})
	}
}
