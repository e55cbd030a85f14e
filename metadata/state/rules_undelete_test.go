package state

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata/wire"
)

// wantContents compares what the repository a serves of the test's tags, manifests and blobs, and the blobs that members must hold.
func (r *replica) wantContents(t *testing.T, served, wanted string) {
	t.Helper()
	var gotServed, gotWanted []string
	wants, err := r.Wanted("", 100)
	must(t, err)
	for _, name := range []string{"v1", "sig", "m", "n", "layer", "cached", "file"} {
		d := digest.FromString(name)
		_, isTag, tagErr := r.Tagged("a", name)
		_, isManifest, manifestErr := r.Manifest("a", d)
		_, isBlob, blobErr := r.Blob("a", d)
		uses, err := r.BlobUses([]digest.Digest{d})
		must(t, errors.Join(tagErr, manifestErr, blobErr, err))
		if isTag || isManifest {
			gotServed = append(gotServed, name)
		}
		if isBlob {
			gotServed = append(gotServed, "@"+name)
		}
		isWanted := slices.Contains(wants, Want{Digest: d, Size: int64(len(name)), Lost: uses[0].IsLost})
		if isWanted {
			gotWanted = append(gotWanted, name)
		}
		if uses[0].IsWanted != isWanted {
			t.Errorf("%s has the use %+v, and wanted are %v", name, uses[0], wants)
		}
	}
	if strings.Join(gotServed, " ") != served || strings.Join(gotWanted, " ") != wanted {
		t.Errorf("served are %q and wanted %q; want %q and %q", gotServed, gotWanted, served, wanted)
	}
}

// deleteImageAndBlob starts anew, and pushes and deletes the blob file, and the image m, whose body is a blob. All links then expire.
func (r *replica) deleteImageAndBlob() {
	r.wipe()
	cached := pushed("a", "cached")
	cached.Provisional = true
	m := referring(placed(imageOf("a", "m", []string{"v1"}, "layer")), "subject", "sbom")
	m.Children = []string{sha("cached")} // a reference that leaves the link provisional
	r.must(command(0, founderOfLevel(LevelLifecycle)), command(0, pushed("a", "layer")), command(0, pushed("a", "file")), command(0, cached), command(0, m))
	r.must(command(0, dropped("a", "m")), command(0, &wire.Expire{LinksBefore: minute(1), Links: namesOf("a", "layer")}))
	for _, blob := range []string{"file", "cached"} {
		r.must(command(0, &wire.Unlink{Repo: "a", Digest: sha(blob), Undoable: true}))
	}
}

func TestDeletionHoldsItsBlobsUntilItIsUndoneOrForgotten(t *testing.T) {
	r := newReplica(t)
	forget := func(before int64, names ...*wire.DeletedName) *wire.Forget {
		return &wire.Forget{Before: before, Names: names}
	}
	tag := &wire.DeletedName{Repo: "a", Tag: "v1"}
	manifest := &wire.DeletedName{Repo: "a", Digest: sha("m")}
	blob := &wire.DeletedName{Repo: "a", Blob: sha("file")}
	const all, held = "v1 m @layer @file", "m layer file"
	for name, row := range map[string]struct {
		meanwhile      *wire.Command
		change         func(*wire.Undelete)
		want           *oci.Error
		served, wanted string
	}{
		"as planned":              {nil, nil, nil, all, held},
		"only links":              {nil, func(op *wire.Undelete) { op.OnlyLinks = true }, nil, "@layer @file", held},
		"too young to forget":     {command(0, forget(epoch, tag, manifest, blob)), nil, nil, all, held},
		"a forgotten tag":         {command(0, forget(epoch+1, tag)), nil, oci.ErrConflict, "", held},
		"a forgotten manifest":    {command(0, forget(epoch+1, manifest)), nil, oci.ErrManifestUnknown, "", "file"},
		"a forgotten blob":        {command(0, forget(epoch+1, blob)), nil, oci.ErrBlobUnknown, "", "m layer"},
		"a lost layer":            {command(0, lost("layer", 1)), nil, oci.ErrManifestBlobUnknown, "", held},
		"a lost blob":             {command(0, lost("file", 1)), nil, oci.ErrManifestBlobUnknown, "", held},
		"the tag is set again":    {command(0, imageOf("a", "n", []string{"v1"})), nil, oci.ErrConflict, "v1 n", held},
		"a tag of another image":  {nil, func(op *wire.Undelete) { op.Tags[0].Digest = sha("n") }, oci.ErrConflict, "", held},
		"a tag without its image": {nil, func(op *wire.Undelete) { op.Manifests = nil }, oci.ErrManifestUnknown, "", held},
		"a manifest twice":        {nil, func(op *wire.Undelete) { op.Manifests = append(op.Manifests, sha("m")) }, oci.ErrDigestInvalid, "", held},
	} {
		t.Run(name, func(t *testing.T) {
			r.deleteImageAndBlob()
			if row.meanwhile != nil {
				r.must(row.meanwhile)
			}
			op := &wire.Undelete{Repo: "a", Manifests: []string{sha("m")}, Tags: []*wire.TagState{{Tag: "v1", Digest: sha("m")}}, Blobs: []string{sha("file")}}
			if row.change != nil {
				row.change(op)
			}
			sameError(t, "result", r.do(command(5, op))[0].Err, row.want)
			r.wantContents(t, row.served, row.wanted)
			if row.served != all {
				return
			}
			referrers, _, err := r.Referrers(t.Context(), "a", digest.FromString("subject"), "sbom", Page{N: -1})
			must(t, err)
			tags, _, err := r.TagDetails("a", Page{N: -1})
			must(t, err)
			records, _, err := r.FindForgettable(nil, minute(9), minute(9), 10)
			if err != nil || len(records) > 0 || len(referrers) != 1 || len(referrers[0].Annotations) == 0 || tags[0].Set.UnixNano() != epoch {
				t.Errorf("referrers %v, tags %v, records of deletions %v: %v", referrers, tags, records, err)
			}
		})
	}
}
