package signing

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

func TestMisleadingSigners(t *testing.T) {
	t.Parallel()
	for spec, want := range map[admin.Signer]string{
		{Subject: ciWorkflow + "v1", Source: ciSource}:                        "every branch",
		{Subject: ciWorkflow + "*", Source: "https://git.example/acme/*"}:     "every branch",
		{Subject: ciWorkflow + "*", Source: ciSource, SourceRef: anyRef}:      "",
		{Subject: ciWorkflow + "*", Source: "https://git.example/acme/flows"}: "",
		{Subject: ciWorkflow + "*"}:                                           "",
		{Subject: ciSource + "2/build.yml@refs/*", Source: ciSource}:          "",
		{Subject: "ann@acme.example"}:                                         "",
		{Source: ciSource + "@main"}:                                          "a ref in its source",
		{Source: "ssh://git@git.example/acme/till"}:                           "",
		{Source: "git@git.example:acme/till"}:                                 "",
		{Subject: ciSource + "/.github/workflows/*", SourceRef: "main"}:       "begin with refs/",
		{SourceRef: "refs/heads/main,refs/tags/v*"}:                           "one signer for each ref",
		{SourceRef: "refs/heads/main | refs/tags/v*"}:                         "one signer for each ref",
		{SourceRef: "refs/tags/v[0-9]*"}:                                      "only wildcard",
		{SourceRef: "refs/tags/v?"}:                                           "only wildcard",
		{SourceRef: "refs/heads/a,b"}:                                         "",
		{Source: placeholderSource}:                                           "exported by version 0.7.0",
	} {
		got := describeMisleadingSigner(spec)
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%+v: got %q, want %q", spec, got, want)
		}
	}
}
