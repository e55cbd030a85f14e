package quota

import (
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api"
	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/deploy/test/simnet"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/internal/catalogtest"
)

// fixture is a Service on a real catalog.
type fixture struct {
	*Service
	t       *testing.T
	catalog *metadata.Catalog
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, catalog: catalogtest.Found(t)}
	f.Service = New(Config{
		Catalog: f.catalog, Settings: api.Settings(f.catalog), Log: slog.New(slog.DiscardHandler),
		ParseSize: func(text string) (int64, error) { return strconv.ParseInt(text, 10, 64) }, // no limit here is a multiple of 1024
	})
	return f
}

func (f *fixture) want(got, want error) {
	f.t.Helper()
	if !errors.Is(got, want) {
		f.t.Fatalf("got %v, want %v", got, want)
	}
}

func (f *fixture) setQuota(bytes int64, patterns ...string) (warnings string) {
	f.t.Helper()
	change, err := f.SetQuota(f.t.Context(), "", admin.Quota{Repositories: patterns, Bytes: bytes})
	f.want(err, nil)
	return strings.Join(change.Warnings, "\n")
}

// push stores an image with one blob if the quotas admit it. Its manifest understates the blob's size.
func (f *fixture) push(repo string, size int64, isAttachment bool) error {
	ctx, blob := f.t.Context(), digest.FromString(fmt.Sprint(size))
	body := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":"application/x-test","digest":%q,"size":1},"layers":[]}`, oci.TypeImage, blob)
	m, err := oci.ParseManifest(oci.TypeImage, digest.FromBytes(body), body)
	f.want(errors.Join(err, f.catalog.LinkBlob(ctx, repo, blob, size, f.catalog.LogTime())), nil)
	if err := f.CheckManifests(ctx, repo, []oci.Manifest{m}, isAttachment); err != nil {
		return err
	}
	return f.catalog.PutManifest(ctx, metadata.Put{Repo: repo, Tags: []string{"latest"}, Manifest: m, Body: body})
}

func TestImageMustFitEveryQuotaOfItsRepository(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(100_000, "team/**")
		f.setQuota(10_000, "team/small")
		f.want(f.push("team/small", 20_000, false), oci.ErrDenied)
		f.want(f.push("team/a", 60_000, false), nil)
		f.want(f.push("team/b", 50_000, false), oci.ErrDenied)
		f.want(f.push("team/a", 60_000, false), nil) // adds nothing
		f.want(f.push("other", 500_000, false), nil)
		if f.Refusals() != 2 {
			t.Errorf("%d refusals", f.Refusals())
		}
		tag, err := f.catalog.TagHere("team/a", "latest")
		f.want(err, nil)
		_, err = f.catalog.DeleteManifest(t.Context(), "team/a", tag.Digest)
		f.want(err, nil)
		f.want(f.push("team/b", 50_000, false), nil)
	})
}

func TestOnlyAttachmentsUseTheReserve(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(100_000, "app")
		f.want(f.push("app", 95_000, false), nil)
		if lines := f.Warnings(); len(lines) != 1 || !strings.Contains(lines[0], "95 %") {
			t.Errorf("the status says %q", lines)
		}
		f.want(f.push("app", minReserve, false), oci.ErrDenied)
		f.want(f.push("app", minReserve, true), nil)
		f.want(f.push("app", 10_000, true), oci.ErrDenied)
		f.want(f.CheckUpload(t.Context(), "app"), nil)
		if warnings := f.setQuota(50_000, "app"); !strings.Contains(warnings, "new images are refused") {
			t.Errorf("lowering the quota warns: %q", warnings)
		}
		f.want(f.CheckUpload(t.Context(), "app"), oci.ErrDenied)
	})
}

func TestQuotaIsSetAndRemovedByShortName(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(1000, "docker.io/nginx")
		_, err := f.cfg.Settings.Change(t.Context(), "", settings.Change{Key: "upstream/docker.io", Value: []byte(`{"host":"docker.io","offline":true}`)})
		f.want(err, nil)
		if warnings := f.setQuota(1000, "docker.io/alpine", "app"); !strings.Contains(warnings, "no image matches") {
			t.Errorf("the new quota warns: %q", warnings)
		}
		f.want(f.push("docker.io/library/alpine", 2000, false), oci.ErrDenied)
		f.want(f.push("docker.io/library/nginx", 2000, false), nil) // its quota is older than the upstream
		for _, patterns := range [][]string{{"app", "docker.io/alpine"}, {"docker.io/nginx"}} {
			for _, want := range []error{nil, oci.ErrNotFound} {
				_, err := f.RemoveQuota(t.Context(), "", patterns)
				f.want(err, want)
			}
		}
		f.want(f.push("docker.io/library/alpine", 2000, false), nil)
	})
}

func TestInvalidQuotasAreRefused(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		app := []string{"app"}
		for _, q := range []admin.Quota{{Bytes: 1}, {Repositories: app}, {Repositories: app, Bytes: maxBytes + 1}, {Repositories: []string{"a**"}, Bytes: 1}} {
			_, err := f.SetQuota(t.Context(), "", q)
			f.want(err, oci.ErrUnsupported)
		}
	})
}

func TestSharedBlobCountsOnce(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		f.setQuota(100_000, "team/**")
		wantUsed := func(atLeast, atMost int64) {
			t.Helper()
			list, err := f.AllQuotas(t.Context())
			f.want(err, nil)
			if list[0].UsedBytes < atLeast || list[0].UsedBytes > atMost {
				t.Fatalf("got %+v, want %d to %d bytes", list, atLeast, atMost)
			}
		}
		services := []string{"team/a", "team/b", "team/c", "team/d"}
		for _, repo := range services {
			f.want(f.push(repo, 60_000, false), nil)
		}
		f.want(f.push("other", 50_000, false), nil)
		f.want(f.push("team/a", 50_000, false), oci.ErrDenied) // only a repository outside the quota has it
		for _, repo := range services {
			wantUsed(60_000, 61_000)
			tag, err := f.catalog.TagHere(repo, "latest")
			f.want(err, nil)
			_, err = f.catalog.DeleteManifest(t.Context(), repo, tag.Digest)
			f.want(err, nil)
		}
		wantUsed(0, 0)
	})
}

func TestQuotaOnMirrorSaysThatCachedLayersDoNotCount(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		f := newFixture(t)
		_, err := f.cfg.Settings.Change(t.Context(), "", settings.Change{Key: "upstream/docker.io", Value: []byte(`{"host":"docker.io"}`)})
		f.want(err, nil)
		covers := map[string]bool{"**": true, "docker.io/**": true, "*.io/library/*": true, "docker.io/library/alpine": true, "team/**": false, "*": false}
		for pattern, want := range covers {
			if warnings := f.setQuota(1000, pattern); strings.Contains(warnings, "cached layers do not count") != want {
				t.Errorf("%s warns: %q", pattern, warnings)
			}
		}
		list, err := f.AllQuotas(t.Context())
		f.want(err, nil)
		for _, u := range list {
			if u.CoversMirrors != covers[u.Name()] {
				t.Errorf("the list has %+v", u)
			}
		}
	})
}
