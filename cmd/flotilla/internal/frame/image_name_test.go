package frame

import (
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/cmd/flotilla/internal/cli"
)

func TestParseImage(t *testing.T) {
	t.Parallel()
	sum := digest.FromString("x").String()
	for _, row := range []struct{ image, repo, ref string }{
		{"app", "app", "latest"},
		{"team/app:v1", "team/app", "v1"},
		{"team/app@" + sum, "team/app", sum},
		{"team/app:v1@" + sum, "team/app", sum},
		{"", "", ""},
		{"App", "", ""},
		{"app:", "", ""},
		{"app:.x", "", ""},
		{"app:no tag@" + sum, "", ""},
		{"app@", "", ""},
		{"app@latest", "", ""},
		{"app@sha256:short", "", ""},
		{"localhost:5000/app", "app", "latest"}, // as docker writes it
		{"127.0.0.1:5000/team/app:v1", "team/app", "v1"},
		{"[::1]:5000/app@" + sum, "app", sum},
		{"registry.example/app", "app", "latest"},
		{"docker.io/library/app", "docker.io/library/app", "latest"},
		{"localhost:5000", "localhost", "5000"},
	} {
		_, name := SplitImageHost(&cli.Remote{Server: "https://ann:secret@Registry.example:443"}, row.image)
		i, err := parseReference(name)
		repo, ref := i.Repo, i.Ref
		if row.repo == "" {
			if err == nil {
				t.Errorf("%q is %s and %s", row.image, repo, ref)
			}
			continue
		}
		if err != nil || repo != row.repo || ref.String() != row.ref {
			t.Errorf("%q is %s and %s, %v", row.image, repo, ref, err)
		}
	}
}
