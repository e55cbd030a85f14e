package inspect_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/inspect"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// store is the repository app. Like the metadata, it keeps manifests above 32 KiB as blobs.
type store struct {
	manifests map[digest.Digest]oci.Manifest
	content   map[digest.Digest][]byte
	tags      map[string]digest.Digest
	referrers map[digest.Digest][]digest.Digest

	isRemote, isStalled bool // of all blobs
	opened              []digest.Digest
}

func newStore() *store {
	return &store{manifests: map[digest.Digest]oci.Manifest{}, content: map[digest.Digest][]byte{}, tags: map[string]digest.Digest{}, referrers: map[digest.Digest][]digest.Digest{}}
}

func (s *store) Manifest(_ string, d digest.Digest) (string, int64, []byte, error) {
	m, ok := s.manifests[d]
	switch {
	case !ok:
		return "", 0, nil, oci.ErrManifestUnknown
	case m.Size > 32<<10:
		return m.MediaType, m.Size, nil, nil
	}
	return m.MediaType, m.Size, s.content[d], nil
}

func (s *store) Attachments(_ string, d digest.Digest) (all []digest.Digest, _ error) {
	for _, tag := range oci.AttachmentTags(d) {
		if s.tags[tag] != "" {
			all = append(all, s.tags[tag])
		}
	}
	return append(all, s.referrers[d]...), nil
}

func (s *store) Tagged(_, tag string) digest.Digest { return s.tags[tag] }

func (s *store) BlobSize(_ context.Context, repo string, d digest.Digest, _ int64) (int64, bool) {
	content, ok := s.content[d]
	return int64(len(content)), ok && repo == "app"
}

func (s *store) Open(_ context.Context, _ string, d digest.Digest, localOnly bool) (io.ReadCloser, error) {
	if localOnly && s.isRemote {
		return nil, oci.ErrBlobUnknown
	}
	s.opened = append(s.opened, d)
	if s.isStalled {
		conn, _ := net.Pipe()
		return conn, nil
	}
	return io.NopCloser(bytes.NewReader(s.content[d])), nil
}

// blob stores content, and returns its descriptor with the annotations in pairs.
func (s *store) blob(mediaType, content string, pairs ...string) v1.Descriptor {
	d := v1.Descriptor{MediaType: mediaType, Digest: digest.FromString(content), Size: int64(len(content)), Annotations: annotate(pairs...)}
	s.content[d.Digest] = []byte(content)
	return d
}

func annotate(pairs ...string) map[string]string {
	m := map[string]string{}
	for pair := range slices.Chunk(pairs, 2) {
		m[pair[0]] = pair[1]
	}
	return m
}

// put stores a v1.Manifest or a v1.Index, which must be one that a registry accepts.
func (s *store) put(doc any) v1.Descriptor {
	body, _ := json.Marshal(doc)
	body = bytes.Replace(body, []byte(`"schemaVersion":0`), []byte(`"schemaVersion":2`), 1)
	m, err := oci.ParseManifest("", digest.FromBytes(body), body)
	if err != nil {
		panic(err)
	}
	s.manifests[m.Digest] = m
	if m.Subject != nil {
		s.referrers[m.Subject.Digest] = append(s.referrers[m.Subject.Digest], m.Digest)
	}
	return s.blob(m.MediaType, string(body))
}

// image stores an image with a layer of each size.
func (s *store) image(config string, sizes ...int) v1.Descriptor {
	m := v1.Manifest{Config: s.blob(v1.MediaTypeImageConfig, config)}
	for _, n := range sizes {
		m.Layers = append(m.Layers, s.blob(v1.MediaTypeImageLayerGzip, strings.Repeat("x", n)))
	}
	return s.put(m)
}

func (s *store) artifact(artifactType string, subject *v1.Descriptor, annotations map[string]string, layers ...v1.Descriptor) v1.Descriptor {
	return s.put(v1.Manifest{ArtifactType: artifactType, Config: s.blob(v1.MediaTypeEmptyJSON, "{}"), Subject: subject, Annotations: annotations, Layers: layers})
}

// withImageConfig stores what only looks like an image.
func (s *store) withImageConfig(layers ...v1.Descriptor) v1.Descriptor {
	return s.put(v1.Manifest{Config: s.blob(v1.MediaTypeImageConfig, "{}"), Layers: layers})
}

func on(d v1.Descriptor, os, architecture, version string) v1.Descriptor {
	d.Platform = &v1.Platform{OS: os, Architecture: architecture, OSVersion: version}
	return d
}

// patient never gives up on a blob, however busy the machine is.
func patient(s *store) *inspect.Inspector { return inspect.New(s, inspect.Options{Timeout: time.Hour}) }

func describe(t *testing.T, in *inspect.Inspector, d v1.Descriptor, platform string) admin.ImageDetails {
	t.Helper()
	details, err := in.Describe(t.Context(), inspect.Query{Repository: "app", Digest: d.Digest, Platform: platform, Host: "r.example"})
	if err != nil {
		t.Fatal(err)
	}
	return details
}

func want(t *testing.T, what string, got any, want string) {
	t.Helper()
	if text := fmt.Sprint(got); text != want {
		t.Errorf("%s: got %s, want %s", what, text, want)
	}
}

func TestKindsAndPullCommands(t *testing.T) {
	s := newStore()
	big, cacheConfig := s.blob(v1.MediaTypeImageLayerGzip, strings.Repeat("x", 50_000)), s.blob("application/vnd.buildkit.cacheconfig.v0", "[]")
	as := func(mediaType string, pairs ...string) v1.Descriptor {
		return s.blob(mediaType, string(s.content[big.Digest]), pairs...)
	}
	chart := s.put(v1.Manifest{Config: s.blob("application/vnd.cncf.helm.config.v1+json", "{}"), Layers: []v1.Descriptor{big}})
	const cache = "docker buildx build --cache-from type=registry,ref=r.example/app:v1 ."
	for _, row := range []struct {
		d                  v1.Descriptor
		tag, kind, command string
	}{
		{s.image("{}", 50_000, 50_000), "v1", "image", "docker pull r.example/app:v1"},
		{s.put(v1.Index{Manifests: []v1.Descriptor{s.put(v1.Index{Manifests: []v1.Descriptor{s.image("{}", 50_000)}})}}), "v1", "image", "docker pull r.example/app:v1"},
		{chart, "1.2.3_build.4", "helm-chart", "helm pull oci://r.example/app --version 1.2.3+build.4 --plain-http"},
		{chart, "stable", "helm-chart", "helm pull oci://r.example/app@" + chart.Digest.String() + " --plain-http"},
		{s.put(v1.Index{Manifests: []v1.Descriptor{big, cacheConfig}}), "v1", "build-cache", cache},
		{s.put(v1.Manifest{Config: cacheConfig, Layers: []v1.Descriptor{big}}), "v1", "build-cache", cache},
		{s.withImageConfig(as("application/vnd.ollama.image.model")), "v1", "model", "ollama pull r.example/app:v1 --insecure"},
		{s.artifact("", nil, nil, as("application/vnd.docker.ai.gguf.v3")), "v1", "model", "docker model pull r.example/app:v1"},
		{s.artifact("application/vnd.example", nil, nil, as(v1.MediaTypeImageLayer, v1.AnnotationTitle, "a")), "v1", "other", "oras pull r.example/app:v1 --plain-http"},
		{s.withImageConfig(as("application/vnd.dev.cosign.simplesigning.v1+json")), "v1", "signature", "oras copy r.example/app:v1 --to-oci-layout artifact --from-plain-http"},
	} {
		details, err := patient(s).Describe(t.Context(), inspect.Query{Repository: "app", Tag: row.tag, Digest: row.d.Digest, Host: "r.example", IsPlainHTTP: true})
		if err != nil || details.Kind != row.kind || details.PullCommand != row.command || details.Size < 50_000 || details.Size > 52_000 {
			t.Errorf("got %s of %d bytes, %q, %v; want %s, %q", details.Kind, details.Size, details.PullCommand, err, row.kind, row.command)
		}
		if info, _ := patient(s).Summarize(t.Context(), "app", row.d.Digest); info.Kind != details.Kind || info.Size != details.Size {
			t.Errorf("the list has %+v for a %s of %d bytes", info, details.Kind, details.Size)
		}
	}
	if slices.Contains(s.opened, big.Digest) {
		t.Error("a layer was read")
	}
}

func TestPlatforms(t *testing.T) {
	s := newStore()
	user := func(name string) v1.Descriptor { return s.image(`{"config":{"User":"` + name + `"}}`) }
	absent := v1.Descriptor{MediaType: oci.TypeImage, Digest: digest.FromString("absent")}
	entries := []v1.Descriptor{on(absent, "linux", "s390x", ""), on(user("old"), "windows", "amd64", "10.0.17763.1"), on(user("new"), "windows", "amd64", "10.0.20348.2")}
	windows, all := s.put(v1.Index{Manifests: entries}), s.put(v1.Index{Manifests: append(entries, on(user("linux"), "linux", "amd64", ""))})
	in := patient(s)
	for platform, name := range map[string]string{"": "linux", "windows/amd64": "old", "windows/amd64:10.0.20348": "new", entries[2].Digest.String(): "new", entries[2].Digest.String()[:19]: "new"} {
		want(t, "the user of "+platform, describe(t, in, all, platform).Config.User, name)
	}
	details := describe(t, in, windows, "")
	want(t, "the default without Linux", details.SelectedPlatform(), "windows/amd64:10.0.17763.1")
	want(t, "missing", []bool{details.Platforms[0].Missing, details.Platforms[1].Missing}, "[true false]")
	single := s.image(`{"os":"linux","architecture":"arm64"}`)
	want(t, "a single platform", describe(t, in, single, "linux/arm64/v8").SelectedPlatform(), "linux/arm64")
	if _, err := in.Describe(t.Context(), inspect.Query{Repository: "app", Digest: all.Digest, Platform: "linux/386"}); err == nil || !strings.Contains(err.Error(), "windows/amd64:10.0.17763.1") {
		t.Errorf("the error does not list the platforms: %v", err)
	}
	for platform, d := range map[string]v1.Descriptor{"linux/s390x": all, "windows/amd64:10.0.2": all, "nonsense": all, "linux/amd64": single} {
		if _, err := in.Describe(t.Context(), inspect.Query{Repository: "app", Digest: d.Digest, Platform: platform}); !errors.Is(err, oci.ErrManifestUnknown) {
			t.Errorf("%s: %v", platform, err)
		}
	}
}

func TestLayerCommands(t *testing.T) {
	s := newStore()
	const config = `{"created":"1970-01-01T00:00:00Z","config":{"Entrypoint":"not a list","Labels":null,"Cmd":["a"]},"history":[
		{"created_by":"/bin/sh -c #(nop) ADD base /"},{"created_by":"ENV a=b","empty_layer":true},{"created_by":"RUN make # buildkit"}]}`
	steps := func(d v1.Descriptor) (all []string) {
		for _, l := range describe(t, patient(s), d, "").Layers {
			all = append(all, fmt.Sprint(l.Command, ":", l.Size))
		}
		return all
	}
	want(t, "paired", steps(s.image(config, 5, 7)), "[ADD base /:5 ENV a=b:0 RUN make:7]")
	want(t, "a repeated layer", steps(s.image(config, 5, 5)), "[ADD base /:5 ENV a=b:0 RUN make:5]")
	want(t, "squashed", steps(s.image(config, 9)), "[ADD base /:0 ENV a=b:0 RUN make:0 :9]")
	want(t, "no history", steps(s.image("{}", 5)), "[:5]")
	details := describe(t, patient(s), s.image(config), "")
	want(t, "a reproducible build with a wrong field", fmt.Sprint(details.Created.Year(), details.Config.Command), "1970 [a]")
}

func TestAttachments(t *testing.T) {
	s := newStore()
	amd, arm := s.image(`{"architecture":"amd64"}`), s.image(`{"architecture":"arm64"}`)
	statement := func(predicate string) v1.Descriptor {
		return s.blob("application/vnd.in-toto+json", predicate, "in-toto.io/predicate-type", predicate)
	}
	attests := func(d, subject v1.Descriptor) v1.Descriptor {
		d.Annotations = annotate("vnd.docker.reference.digest", subject.Digest.String())
		return on(d, "unknown", "unknown", "")
	}
	index := s.put(v1.Index{Manifests: []v1.Descriptor{
		on(amd, "linux", "amd64", ""), on(arm, "linux", "arm64", ""),
		attests(s.withImageConfig(statement("https://spdx.dev/Document"), statement("https://slsa.dev/provenance/v1")), amd),
		attests(s.artifact("application/vnd.docker.attestation.manifest.v1+json", &arm, nil, statement("https://slsa.dev/provenance/v1")), arm),
	}})
	const bundleType = "application/vnd.dev.sigstore.bundle.v0.3+json"
	bundle := func(subject v1.Descriptor, predicate string) {
		s.artifact(bundleType, &subject, annotate("dev.sigstore.bundle.predicateType", predicate), s.blob(bundleType, predicate))
	}
	sbom := s.artifact("application/spdx+json", &index, nil, s.blob("application/json", strings.Repeat("x", 100_000)))
	bundle(index, "https://example.com/signature-review")
	bundle(sbom, "https://sigstore.dev/cosign/sign/v1")
	bundle(arm, "https://sigstore.dev/cosign/sign/v1")
	tag := oci.ReferrersTag(index.Digest)
	s.tags[tag] = s.put(v1.Index{Manifests: []v1.Descriptor{sbom}}).Digest
	s.tags[tag+".att"] = s.withImageConfig(s.blob("application/vnd.dsse.envelope.v1+json", "a", "predicateType", "https://cyclonedx.org/bom")).Digest
	s.tags[oci.ReferrersTag(amd.Digest)] = amd.Digest // a tag that only keeps its image

	in := patient(s)
	details := describe(t, in, index, "")
	var rows []string
	for _, a := range details.Attachments {
		for _, f := range inspect.ListDownloads(a) {
			subject, _, _ := strings.Cut(inspect.DescribeSubject(details, a), " ")
			rows = append(rows, fmt.Sprint(f.Kind, ",", a.Form, ",", subject))
		}
	}
	want(t, "attachments", rows, "[sbom,tag, sbom,referrer, attestation,referrer, sbom,index,linux/amd64 provenance,index,linux/amd64 "+
		"provenance,index,linux/arm64 signature,referrer,linux/arm64 signature,referrer,SBOM]")
	want(t, "the size of the SBOM", details.Attachments[1].Size, fmt.Sprint(100_002+sbom.Size))
	want(t, "platforms", len(details.Platforms), "2")
	isSigned := func(d v1.Descriptor) []bool {
		info, _ := in.Summarize(t.Context(), "app", d.Digest)
		return []bool{info.Signed, describe(t, in, d, "").Signed}
	}
	want(t, "an index with attestations and a signed platform", isSigned(index), "[false false]")
	want(t, "that platform", isSigned(arm), "[true true]")

	s.tags[tag+".sig"] = s.withImageConfig(s.blob("application/vnd.dev.cosign.simplesigning.v1+json", "s", "certificates", strings.Repeat("x", 40_000))).Digest
	s.opened = nil
	if info, _ := in.Summarize(t.Context(), "app", index.Digest); !info.Signed || len(s.opened) > 0 {
		t.Errorf("with a large signature manifest: %+v, and the list opened %v", info, s.opened)
	}
	for i := range 150 {
		s.artifact("application/vnd.example.scan", &index, annotate("n", fmt.Sprint(i)))
	}
	details = describe(t, in, index, "")
	want(t, "many attachments", fmt.Sprint(len(details.Attachments), details.Signed, details.Warnings), "100 true [only the first 100 attachments are shown]")
}

func TestReadsAreBounded(t *testing.T) {
	s := newStore()
	labelled := func(n int) v1.Descriptor {
		return s.image(`{"config":{"Labels":{"a":"`+strings.Repeat("ü", n/2)+`"}}}`, 5)
	}
	small, large := labelled(10), labelled(300<<10)
	var results []string
	observe := func(result string) { results = append(results, result) }
	in := inspect.New(s, inspect.Options{Timeout: time.Hour, ObserveRead: observe})

	s.isRemote = true
	want(t, "a large config elsewhere", describe(t, in, large, "").Warnings, "[the config is not shown, because it is larger than 256 KiB and not stored on this node]")
	s.isRemote = false
	want(t, "a huge config", describe(t, in, labelled(3<<20), "").Warnings, "[the config is not shown, because it is larger than 2 MiB]")
	want(t, "opened so far", s.opened, "[]")
	details := describe(t, in, large, "")
	want(t, "a large config here", fmt.Sprint(len(details.Config.Labels["a"]), details.Warnings), "4099 [long texts and lists of the config are shortened]")
	describe(t, in, large, "")
	want(t, "opened after a second description", len(s.opened), "1")
	if other, _ := in.Describe(t.Context(), inspect.Query{Repository: "other", Digest: large.Digest}); other.Config != nil {
		t.Error("a repository without the blob gets it from the cache")
	}
	want(t, "not JSON", describe(t, in, s.image("<html>"), "").Warnings, "[the config is not shown, because it is not valid]")

	s.isStalled = true
	details = describe(t, inspect.New(s, inspect.Options{Timeout: time.Millisecond, ObserveRead: observe}), small, "")
	want(t, "a stalled link", fmt.Sprint(len(details.Layers), details.Warnings), "1 [the config is not shown, because it did not arrive in time; try again later]")
	want(t, "results", results, "[too_large too_large ok absent failed timeout]")

	s.isStalled = false
	for i := range 64 {
		describe(t, in, labelled(2*i), "")
	}
	s.opened = nil
	describe(t, in, large, "")
	want(t, "opened after the cache has turned over", len(s.opened), "1")
}

func TestTextStaysText(t *testing.T) {
	want(t, "escaped", inspect.Escape("ü <b>\x1b[2J\u009b\u202e\r\n\xff'", "\n"), `ü <b>\x1b[2J\u009b\u202e\r`+"\n\ufffd'")
	file := admin.ImageFile{Digest: digest.FromString(""), MediaType: "text/html"}
	for name, saved := range map[string]string{"dir/sbom.spdx.json": "sbom.spdx.json", "a.html": "", "a.bat": "", `a".json`: "", "a\r\nb.json": "", "": ""} {
		file.Name = name
		if saved == "" {
			saved = "app-e3b0c44298fc.txt"
		}
		want(t, name, inspect.DownloadName("team/app", file), saved)
	}
}

func TestSortTagsByName(t *testing.T) {
	names := []string{"1.09", "1.9", "1.9-rc2", "1.9-rc10", "1.10", "99999999999999999999999", "latest"}
	var tags []admin.TagInfo
	for _, name := range slices.Backward(names) {
		tags = append(tags, admin.TagInfo{Tag: name})
	}
	inspect.SortTags(tags, inspect.ByName)
	if !slices.EqualFunc(tags, names, func(t admin.TagInfo, name string) bool { return t.Tag == name }) {
		t.Errorf("%+v", tags)
	}
}

// FuzzConfig: any config gives a description of bounded size that JSON can encode.
func FuzzConfig(f *testing.F) {
	for _, seed := range []string{`null`, `{"created":"9999-12-31T23:59:59-01:00"}`, `{"history":[{},null,1],"config":{"Env":["a"],"ExposedPorts":{"80":{}}}}`} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, config string) {
		s := newStore()
		if encoded, err := json.Marshal(describe(t, patient(s), s.image(config, 1, 2), "")); err != nil || len(encoded) > 2<<20 {
			t.Fatal(len(encoded), err)
		}
	})
}

func TestSummaryHasThePlatformOfASingleImage(t *testing.T) {
	t.Parallel()
	s := newStore()
	in := patient(s)
	local := s.image(`{"os":"linux","architecture":"arm","variant":"v7"}`, 10)
	remote := s.image(`{"os":"linux","architecture":"amd64"}`, 10)
	summarize := func(repo string, d v1.Descriptor) []string {
		info, _ := in.Summarize(t.Context(), repo, d.Digest)
		want(t, "the platforms of an index", info.Platforms, "[]")
		return info.DescribePlatforms()
	}
	for range 2 {
		want(t, "with a local config", summarize("app", local), "[linux/arm/v7]")
	}
	want(t, "in a repository that lacks the config", summarize("other", local), "[]")
	s.isRemote = true
	want(t, "with a remote config", summarize("app", remote), "[]")
	want(t, "blobs read", len(s.opened), "1")
	describe(t, in, remote, "")
	want(t, "after a description", summarize("app", remote), "[linux/amd64]")
}

func TestSummaryMarksMissingPlatforms(t *testing.T) {
	t.Parallel()
	s := newStore()
	amd, arm := s.image("{}", 1), s.image("{}", 2)
	index := s.put(v1.Index{Manifests: []v1.Descriptor{on(amd, "linux", "amd64", ""), on(arm, "linux", "arm64", "")}})
	delete(s.manifests, arm.Digest)
	in := inspect.New(s, inspect.Options{IsMirrored: func(repo string) bool { return repo == "mirrored" }})
	for repo, platforms := range map[string]string{"app": "[linux/amd64 linux/arm64(missing)]", "mirrored": "[linux/amd64 linux/arm64]"} {
		info, _ := in.Summarize(t.Context(), repo, index.Digest)
		want(t, repo, info.DescribePlatforms(), platforms)
	}
}
