package archivecmd

import (
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestRestoreOfARepositoryChangesOnlyWhatWasAskedFor(t *testing.T) {
	relink := "POST /restore/blob?digest=" + url.QueryEscape(digest.FromString("layer").String()) + "&repo=app"
	existingTags := map[string]string{
		"GET /restore/tags?repo=app": `{"tags": [{"tag": "v1", "digest": "` + digest.FromString("new").String() + `"}]}`,
	}
	metadata := linking("layer").withTag("v1", "old").encode()
	whole := archiveOf(metadata, admin.BackupReport{}, "layer")
	stale := archiveOf(metadata, admin.BackupReport{Stale: true, CurrentAsOf: time.Unix(0, 0)}, "layer")
	incomplete := archiveOf(linking("layer").withImage("layer").encode(), lacking("layer"))

	for name, row := range map[string]struct {
		archive, flags string
		want           expectation
	}{
		"preview":           {whole, "--repo app", expectation{err: notConfirmed, says: "b holds app with 1 tag|restored into the mesh at NODE|would be kept", omits: "lacks|warning"}},
		"overwriting":       {whole, "--repo app --overwrite-tags", expectation{err: notConfirmed, says: "would be moved"}},
		"one tag":           {whole, "--repo app --tag v1", expectation{err: notConfirmed}},
		"a pattern":         {whole, "--repo a*", expectation{err: notConfirmed}},
		"stale":             {stale, "--repo app", expectation{err: notConfirmed, says: "all changes until 1970-01-01"}},
		"incomplete":        {incomplete, "--repo app", expectation{err: notConfirmed, says: "lacks the content of 1 blob|lacks blobs: app:v1"}},
		"confirmed":         {whole, "--repo app --yes", expectation{change: relink, says: "restored app|kept;", omits: "would be"}},
		"piped":             {whole, "- --repo app --yes", expectation{change: relink}},
		"an empty name":     {whole, "--yes --repo=", expectation{err: "must be the name"}},
		"a name with a tag": {whole, "--yes --repo app:v1", expectation{err: "give tags with --tag"}},
		"an invalid name":   {whole, "--yes --repo app-", expectation{err: "must be the name"}},
		"a wrong pattern":   {whole, "--yes --repo App***", expectation{err: "must be the name"}},
		"an empty tag":      {whole, "--yes --repo app --tag=", expectation{err: "--tag: "}},
		"only a tag":        {whole, "--yes --tag v1", expectation{err: "--tag needs --repo"}},
		"only overwriting":  {whole, "--yes --overwrite-tags", expectation{err: "--overwrite-tags needs --repo"}},
	} {
		t.Run(name, func(t *testing.T) {
			node := startNode(t, existingTags, "")

			got := restoreArchive(t, node, row.archive, row.flags)

			row.want.check(t, got, node)
		})
	}

	t.Run("from a snapshot", func(t *testing.T) {
		node := startNode(t, nil, "")
		folder := directoryOf(map[string]records{newest: linking("layer")}).write(t)

		got := node.execute(t, RestoreCommand(), folder, "--repo", "app", "--yes")

		expectation{change: relink}.check(t, got, node)
	})

	t.Run("a repository that the mesh does not accept", func(t *testing.T) {
		node := startNode(t, nil, "GET /restore/tags?repo=mirror")
		metadata := linking("layer")
		metadata["\x10mirror\x00tv1"] = rawDigest("image")
		folder := directoryOf(map[string]records{newest: metadata}).write(t)

		got := node.execute(t, RestoreCommand(), folder, "--repo", "*")

		expectation{err: notConfirmed, says: "is left out|" + newest + " holds app"}.check(t, got, node)
	})

	t.Run("a blob that the mesh cannot supply either", func(t *testing.T) {
		node := startNode(t, nil, relink)

		got := restoreArchive(t, node, incomplete, "--repo app --yes")

		expectation{change: relink, err: "app is incomplete", says: "only a part|cannot supply it now", omits: "more;"}.check(t, got, node)
	})
}

func TestRestoreRefusesTheHostOfAnUpstream(t *testing.T) {
	o := restoreOptions{repos: []string{"registry.example:5000/app"}}

	if err := o.parseSelection(); err == nil || !strings.Contains(err.Error(), "leave the host out") {
		t.Errorf("--repo %s gives %v, want advice on the host", o.repos[0], err)
	}
}
