package bundle

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

func TestExportFailsIfWhatItSelectsIsAbsent(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		centre := newTestMesh(t, 0)
		blocked := centre.push("b/b", "blocked")
		deleted := digestOf("blocked and deleted")
		centre.list.Directives = &sitelist.Directives{Hash: "0123456789abcdef", Blocks: []sitelist.Block{
			{Digest: blocked.Digest, Reason: "bad", Added: time.Now()},
			{Digest: deleted, Reason: "leak", Added: time.Now()},
		}}
		centre.setList(entry("a/a:1", centre.push("a/a", "good")), entry("b/b:1", blocked))
		naming := func(name string) admin.BundleRequest {
			return admin.BundleRequest{List: "pods", Names: admin.NameList("a/a:1\n" + name + "\n")}
		}

		for name, row := range map[string]struct {
			request   admin.BundleRequest
			isRefused bool
		}{
			"an absent tag":                {naming("b/b:2"), true},
			"an absent digest":             {naming("b/b@" + digestOf("never pushed").String()), true},
			"a pattern of repositories":    {admin.BundleRequest{Repos: []string{"a/**", "c/**"}}, true},
			"a pattern of tags":            {admin.BundleRequest{Repos: []string{"a/**"}, Tags: []string{"1", "2"}}, true},
			"a blocked tag":                {naming("b/b:1"), false},
			"a blocked and deleted digest": {naming("b/b@" + deleted.String()), false},
		} {
			var archive bytes.Buffer
			err := centre.Export(t.Context(), &archive, "", "centre.example", row.request)
			if row.isRefused && (!errors.Is(err, oci.ErrNotFound) || archive.Len() > 0) {
				t.Errorf("%s: the export wrote %d bytes and ended with %v, want a refusal", name, archive.Len(), err)
			}
			if !row.isRefused && err != nil {
				t.Errorf("%s: the export ended with %v, want a bundle", name, err)
			}

			row.request.AllowIncomplete = true
			centre.exportRequest(row.request)
		}
	})
}
