package signing

import (
	"strings"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/test/sigstoretest"
)

func TestMisleadingSigners(t *testing.T) {
	t.Parallel()
	for spec, want := range map[admin.Signer]string{
		{Subject: ciWorkflow + "v1", Source: ciSource}:                        "every branch",
		{Subject: ciWorkflow + "*", Source: "https://git.example/acme/*"}:     "every branch",
		{Subject: ciWorkflow + "*", Source: ciSource, SourceRef: anyRef}:      "",
		{Subject: ciWorkflow + "*", Source: "https://git.example/acme/flows"}: "",
		{Subject: ciWorkflow + "*"}:                                           "",
		{Subject: ciSource + "2/build.yml@refs/*", Source: ciSource}:          "every branch",
		{Subject: "https://git.example/acme/flows/*", Source: ciSource}:       "every branch",
		{Subject: "ann@acme.example"}:                                         "",
		{Source: ciSource + "@main"}:                                          "a ref in its source",
		{Source: "ssh://git@git.example/acme/till", SourceRef: anyRef}:        "",
		{Source: "git@git.example:acme/till", SourceRef: anyRef}:              "",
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

func TestMisleadingSignerIsRefusedUnlessItIsStored(t *testing.T) {
	t.Parallel()
	b := newBench(t, "")
	stored := admin.Signer{
		Name:        "ci",
		Issuer:      "https://issuer.example",
		Subject:     ciWorkflow + "*",
		Source:      ciSource,
		TrustedRoot: sigstoretest.New().TrustedRoot(),
	}
	check := func(spec admin.Signer, isRefused bool) {
		t.Helper()
		text, err := settings.EncodeYAML(map[string][]admin.Signer{"signers": {spec}})
		b.must(err)
		if err := b.apply(string(text)); settings.IsUnsafe(err) != isRefused || (err != nil && !isRefused) {
			t.Errorf("source %s, sourceRef %q: got %v, want a refusal: %t", spec.Source, spec.SourceRef, err, isRefused)
		}
	}
	check(stored, true)

	_, err := settings.Update(t.Context(), b.cfg.Settings, "test", func(p *settings.Plan) error {
		return signerTable(nil).Put(p, stored.Name, storedSigner{Signer: stored})
	})
	b.must(err)
	if lines, err := settings.DescribeUnsafe(b.cfg.Settings, FindUnsafe); err != nil || len(lines) != 1 {
		t.Errorf("the status says %q and %v, want the stored signer", lines, err)
	}
	check(stored, false)

	changed := stored
	changed.Source += "2"
	check(changed, true)
	changed.SourceRef = "refs/tags/v?"
	check(changed, true)
	changed.SourceRef = anyRef
	check(changed, false)
}
