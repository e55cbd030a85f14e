package sitelist

import (
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"
)

func TestListUnreplaced(t *testing.T) {
	good := func(repo, tag string) Image {
		return Image{Repo: repo, Tag: tag, Digest: digest.FromString(repo + tag)}
	}
	named := func(i Image) Image { i.IsNamed = true; return i }
	v1 := good("till", "v1")
	v2 := good("till", "v2").MarkBlocked()
	signature := good("till", strings.Replace(v2.Digest.String(), ":", "-", 1)+".sig")
	for _, c := range []struct {
		name   string
		images []Image
		want   string
	}{
		{"no block", []Image{v1}, ""},
		{"one version among good ones", []Image{v1, v2}, ""},
		{"the only version", []Image{good("pay", "v1"), v2}, "till:v2"},
		{"only its signature is good", []Image{signature, v2}, "till:v2"},
		{"a blocked signature", []Image{signature.MarkBlocked()}, ""},
		{"a named tag beside a good one", []Image{v1, named(v2)}, "till:v2"},
		{"a list has returned to its earlier version", []Image{v1, named(v2).WithMark(MarkReplaced)}, ""},
		{"only another repository has an earlier version", []Image{good("pay", "v1"), v2.WithMark(MarkReplaced)}, "till:v2"},
		{"the group has returned without the tag", []Image{v1, named(v2).WithMark(MarkRetired)}, "till:v2"},
	} {
		var names []string
		for _, image := range (List{Images: c.images}).ListUnreplaced() {
			names = append(names, image.Name().String())
		}
		if got := strings.Join(names, " "); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
	if HashImages([]Image{v2}) != HashImages([]Image{named(v2)}) {
		t.Error("the hash covers IsNamed, so older sites would refuse the list")
	}
}
