package signing

import (
	"encoding/json"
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

// Version 0.7.0 decodes a stored signer as an admin.Signer without SourceRef.
func TestOlderVersionAcceptsNoOtherRef(t *testing.T) {
	inBothFormats(t, "", func(b *bench) {
		p := newPipeline(b.image, signaturePredicate)
		branch := identity{issuer: ciIssuer, subject: p.id.Subject, source: "https://git.example/acme/flows", sourceRef: "refs/heads/main"}
		for _, source := range []string{"", branch.source, "https://git.example/acme/*"} {
			for ref, want := range map[string]bool{"": true, anyRef: true, "refs/tags/*": false} {
				p.signer.Source = source
				p.signer.SourceRef = ref
				b.must(b.trust(p.signer))
				records, err := b.cfg.Settings.List("signer/ci")
				b.must(err)
				var spec admin.Signer
				b.must(json.Unmarshal(records[0].Value, &spec))
				spec.SourceRef = ""
				older, err := compileSigner(spec, rootCache{})
				b.must(err)
				if isAccepted := older.checkIdentity(branch) == nil; isAccepted != want {
					b.t.Errorf("source %q, sourceRef %q: accepted is %t", source, ref, isAccepted)
				}
			}
		}
	})
}
