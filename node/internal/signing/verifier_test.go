package signing

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/metadata/state"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

func TestSignatureInTheSameTransactionMustBeAttachedToTheImage(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		ctx := b.t.Context()
		signed := b.sign("release", b.image)
		m, body, err := metadata.NewLoader(b.cfg.Catalog, "app", nil)(ctx, b.push("", "", signed))
		b.must(err)
		_, err = b.cfg.Catalog.DeleteManifest(ctx, "app", m.Digest)
		b.must(err)
		_, err = b.cfg.Catalog.UnlinkBlob(ctx, "app", digest.FromString(signed.content))
		b.must(err)
		load := func(context.Context, digest.Digest) (oci.Manifest, []byte, error) { return m, body, nil }
		signatureTag := oci.ReferrersTag(b.image) + ".sig"
		for name, row := range map[string]struct {
			repo, tag string
			subject   *oci.Descriptor
			want      error
		}{
			"by its tag":            {"app", signatureTag, nil, nil},
			"by its subject":        {"app", "dev", &oci.Descriptor{Digest: b.image}, nil},
			"in another repository": {"other", signatureTag, nil, oci.ErrDenied},
			"to another image":      {"app", "dev", &oci.Descriptor{Digest: digest.FromString("other")}, oci.ErrDenied},
		} {
			m.Subject = row.subject
			tags := []metadata.TagTarget{{Repo: row.repo, Tag: row.tag, Digest: m.Digest}, {Repo: "other", Tag: "stable", Digest: b.image}, {Repo: "app", Tag: "stable", Digest: b.image}}
			if err := b.CheckTags(ctx, tags, []oci.Manifest{m}, load); !errors.Is(err, row.want) {
				b.t.Errorf("%s: got %v, want %v", name, err, row.want)
			}
		}
	})
}

func TestOnlyTheTagsOwnPastExcusesAnOldScan(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		b.attach(b.attest("scanner", b.image, scanPassed, b.now))
		b.now = b.now.Add(7 * 24 * time.Hour)
		b.must(b.setTag("test"))
		b.now = b.now.Add(time.Second)
		for _, content := range []string{"second", "third"} {
			b.push("test prod", "", layer{mediaType: "text/plain", content: content})
		}
		for _, d := range []digest.Digest{b.image, digest.FromString("next")} {
			m := oci.Manifest{MediaType: oci.TypeImage, Digest: d, Size: 2}
			b.must(b.cfg.Catalog.PutManifest(b.t.Context(), metadata.Put{Repo: "other", Tags: []string{"prod"}, Manifest: m, Body: []byte("{}")}))
		}
		b.refuses("prod", oci.ErrDenied, "needs an attestation")
		b.must(b.setTag("test"))
	})
}

func TestPayloadOfAnotherTypeClaimsNothing(t *testing.T) {
	signed := format{}.sign("release", digest.FromString("image")).content
	if d := parseSimpleSigning([]byte(strings.Replace(signed, "image signature", "other", 1))); d != "" {
		t.Errorf("it signs %s", d)
	}
	envelope := format{}.seal("release", "{}").content
	if _, ok := parseEnvelope([]byte(strings.Replace(envelope, statementType, "text/plain", 1)), false); ok {
		t.Error("it counts as a statement")
	}
}

func TestStatsCountEachTagThatARuleSelects(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		tags := []metadata.TagTarget{{Repo: "app", Tag: "dev", Digest: b.image}, {Repo: "app", Tag: "stable", Digest: b.image}}
		signature := b.sign("release", b.image)
		b.attach(signature)
		b.must(b.CheckTags(b.t.Context(), tags, nil, nil))
		delete(b.blobs, digest.FromString(signature.content))
		b.refuses("stable", oci.ErrUnavailable, "tag app:stable needs")

		if got, want := b.Stats(), (Stats{Passed: 1, Unavailable: 1}); got != want {
			b.t.Errorf("after a signed tag and one with an unreadable signature, the counts are %+v; want %+v", got, want)
		}
	})
}

type unreadableSettings struct{ settings.Store }

func (unreadableSettings) List(string) ([]settings.Record, error) { return nil, oci.ErrUnavailable }

func TestOnlyTagsThatARuleSelectsNeedTheLeader(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		check := func(tag string) error {
			return b.CheckTags(b.t.Context(), []metadata.TagTarget{{Repo: "app", Tag: tag, Digest: b.image}}, nil, nil)
		}
		b.cfg.Catalog = catalogtest.Found(b.t) // the rules stay in the settings of the first catalog
		b.must(b.cfg.Catalog.Close())

		b.must(check("dev"))
		if err := check("stable"); err == nil || b.Stats() != (Stats{}) {
			b.t.Errorf("without the latest keys, the check returns %v and counts %+v; want an error, and no verdict", err, b.Stats())
		}

		cfg := b.cfg
		cfg.Settings = unreadableSettings{cfg.Settings}
		b.Verifier = New(cfg)
		if err := check("dev"); !errors.Is(err, oci.ErrUnavailable) {
			b.t.Errorf("without the rules, the check returns %v; want %v", err, oci.ErrUnavailable)
		}
	})
}

func TestAnOldScanIsNeitherExcusedNorRefusedIfTheTagsPastIsUnreadable(t *testing.T) {
	inBothFormats(t, scanRule, func(b *bench) {
		b.attach(b.attest("scanner", b.image, scanPassed, b.now.AddDate(0, -1, 0)))
		b.cfg.OpenBlob = func(ctx context.Context, d digest.Digest) (io.ReadSeekCloser, int64, error) {
			b.must(b.cfg.Catalog.Close())
			return b.openBlob(ctx, d)
		}

		err := b.CheckTags(b.t.Context(), []metadata.TagTarget{{Repo: "app", Tag: "prod", Digest: b.image}}, nil, nil)

		if err == nil || errors.Is(err, oci.ErrDenied) {
			b.t.Errorf("the check returns %v; want the failure of the catalog", err)
		}
	})
}

func TestATagsStackExcusesAnOldScanAfterTheHistoryHasForgottenIt(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		b := newBench(t, scanRule)
		var skew atomic.Int64
		cfg := b.cfg
		cfg.Catalog = catalogtest.Found(t, func(m *catalogtest.Mesh) {
			m.Config.Now = func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
		})
		b.Verifier = New(cfg) // the rules stay in the settings of the first catalog
		b.useNewImage()
		b.attach(b.attest("scanner", b.image, scanPassed, b.now))
		b.must(b.setTag("prod"))
		b.must(b.setTag("unmoved"))
		b.push("prod", "", layer{mediaType: "text/plain", content: "second"})

		const later = 40 * 24 * time.Hour
		skew.Store(int64(later))
		b.now = b.now.Add(later)
		_, err := b.cfg.Catalog.Change(t.Context(), "", metadata.Change{Key: "other", Value: []byte("1")}) // advances the time of the log
		b.must(err)
		busyTags := ""
		for i := range 100 {
			busyTags += fmt.Sprint(" v", i)
		}
		for i := range 55 {
			b.push(busyTags, "", layer{mediaType: "text/plain", content: fmt.Sprint("busy", i)})
		}

		b.must(b.setTag("prod"))
		b.must(b.setTag("unmoved"))
		b.refuses("v1", oci.ErrDenied, "tag app:v1 needs")
	})
}

func TestADamagedStackOfATagIsAFailureAndNoRefusal(t *testing.T) {
	const stacksOfApp = "\x0c\x00sapp\x00"
	checkPastIsUnreadable(t, stacksOfApp)
}

func TestADamagedTagIsAFailureAndNoExcuse(t *testing.T) {
	const stampsOfApp = "\x10app\x00g"
	checkPastIsUnreadable(t, stampsOfApp)
}

// checkPastIsUnreadable damages the records with a prefix, and expects the search in a tag's past to fail.
func checkPastIsUnreadable(t *testing.T, prefix string) {
	inBothFormats(t, scanRule, func(b *bench) {
		cfg := metadata.Config{Dir: b.t.TempDir(), ID: catalogtest.NodeID}
		b.cfg.Catalog = catalogtest.Found(b.t, func(m *catalogtest.Mesh) { m.Config = cfg })
		first := b.push("prod", "", layer{mediaType: "text/plain", content: "first"})
		b.push("prod", "", layer{mediaType: "text/plain", content: "second"})
		b.must(b.cfg.Catalog.Close())

		catalogtest.DamageRecords(b.t, cfg.Dir, prefix)
		b.cfg.Catalog, _ = catalogtest.Open(b.t, cfg)
		defer b.cfg.Catalog.Close()

		if _, err := b.hasNamedBefore(b.t.Context(), metadata.TagTarget{Repo: "app", Tag: "prod", Digest: first}); !errors.Is(err, state.ErrRecord) {
			b.t.Errorf("the search in the tag's past returns %v; want %v", err, state.ErrRecord)
		}
	})
}

func TestAnUnreadableListOfAttachmentsIsNoEmptyList(t *testing.T) {
	inBothFormats(t, signatureRule, func(b *bench) {
		// The catalog refuses to list for this digest, and answers the other reads.
		s := search{cfg: b.cfg, repo: "app", image: "sha256:short"}

		if attached, _ := s.listAttachments(); s.errUnread == nil {
			b.t.Errorf("the search finds the attachments %v without a failure; want that of the catalog", attached)
		}
	})
}
