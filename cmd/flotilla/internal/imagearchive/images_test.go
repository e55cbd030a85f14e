package imagearchive

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/bundle"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// files is the content of an archive. A value that begins with "->" is a symbolic link.
type files map[string]string

func toJSON(v any) string {
	b, _ := json.Marshal(v)
	return string(b)
}

func (f files) addBlob(mediaType, content string) oci.Descriptor {
	d := digest.FromString(content)
	f["blobs/sha256/"+d.Encoded()] = content
	return oci.Descriptor{MediaType: mediaType, Digest: d, Size: int64(len(content))}
}

func (f files) addImage(name string, subject *oci.Descriptor) oci.Descriptor {
	return f.addBlob(oci.TypeImage, toJSON(map[string]any{
		"schemaVersion": 2, "config": f.addBlob(v1.MediaTypeImageConfig, "config of "+name),
		"layers": []oci.Descriptor{f.addBlob(v1.MediaTypeImageLayer, "layer of "+name)}, "subject": subject,
	}))
}

func (f files) deleteBlob(content string) {
	delete(f, "blobs/sha256/"+digest.FromString(content).Encoded())
}

func indexOf(entries ...oci.Descriptor) string {
	return toJSON(map[string]any{"schemaVersion": 2, "manifests": entries})
}

func named(d oci.Descriptor, refName, containerdName string) oci.Descriptor {
	d.Annotations = map[string]string{v1.AnnotationRefName: refName, bundle.ContainerdNameAnnotation: containerdName}
	return d
}

func (f files) toTar() []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for _, name := range slices.Sorted(maps.Keys(f)) {
		if target, isLink := strings.CutPrefix(f[name], "->"); isLink {
			w.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target})
			continue
		}
		w.WriteHeader(&tar.Header{Name: "./" + name, Size: int64(len(f[name]))})
		io.WriteString(w, f[name])
	}
	w.Close()
	return out.Bytes()
}

func compress(b []byte) []byte {
	var out bytes.Buffer
	w, _ := gzip.NewWriterLevel(&out, gzip.BestSpeed)
	w.Write(b)
	w.Close()
	return out.Bytes()
}

// memoryRegistry refuses a manifest whose blobs its repository lacks, as a node does.
type memoryRegistry struct {
	mu       sync.Mutex
	has      map[string]bool // REPO@DIGEST of blobs and manifests
	tags     []string        // in the order in which they were set
	uploaded int

	takesBatches bool
	batches      int
}

func (r *memoryRegistry) ReuseBlob(_ context.Context, repo string, d digest.Digest, from string) (bool, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := repo + "@" + d.String()
	r.has[key] = r.has[key] || r.has[from+"@"+d.String()]
	return r.has[key], nil
}

func (r *memoryRegistry) PushBlob(_ context.Context, repo string, d digest.Digest, content io.Reader) error {
	_, err := io.Copy(io.Discard, content)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.has[repo+"@"+d.String()], r.uploaded = err == nil, r.uploaded+1
	return err
}

func (r *memoryRegistry) PushManifest(_ context.Context, repo, tag, mediaType string, d digest.Digest, body []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	m, err := oci.ParseManifest(mediaType, d, body)
	if err != nil || mediaType == "" || d != digest.FromBytes(body) || slices.ContainsFunc(m.Blobs, func(b oci.Descriptor) bool { return !r.has[repo+"@"+b.Digest.String()] }) {
		return errors.Join(errRefused, err)
	}
	r.has[repo+"@"+d.String()] = true
	if tag != "" {
		r.tags = append(r.tags, repo+":"+tag)
	}
	return nil
}

func (r *memoryRegistry) MaySetTagsAtOnce() bool { return r.takesBatches }

func (r *memoryRegistry) SetTags(_ context.Context, batch admin.TagBatch) (admin.TagBatch, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range batch.Tags {
		if !r.takesBatches || !r.has[t.Repository+"@"+t.Image] {
			return batch, errRefused
		}
		r.tags = append(r.tags, t.Repository+":"+t.Tag)
	}
	r.batches++
	return batch, nil
}

// FetchManifest finds no tag, as in a first import.
func (*memoryRegistry) FetchManifest(context.Context, string, string) ([]byte, error) {
	return nil, nil
}

var errRefused = errors.New("the registry refuses the manifest")

type noProgress struct{}

func (noProgress) Track(r io.Reader) io.Reader { return r }
func (noProgress) Skip(int64)                  {}

func push(file io.ReaderAt, naming Naming) (*Contents, *memoryRegistry, error) {
	registry := &memoryRegistry{has: map[string]bool{}}
	archive, err := bundle.OpenTar(file)
	if err != nil {
		return nil, registry, err
	}
	contents, err := Read(context.Background(), archive, naming)
	if err == nil {
		_, err = contents.Push(context.Background(), registry, noProgress{})
	}
	return contents, registry, err
}

// legacyArchive has the format that docker save wrote before Docker 25. Two images share a layer through a link.
func legacyArchive(layer string) files {
	f := files{"a/layer.tar": layer, "b/layer.tar": "->../a/layer.tar", "c/layer.tar": "second layer"}
	addConfig := func(layers ...string) string {
		var rootFS v1.RootFS
		for _, content := range layers {
			rootFS.DiffIDs = append(rootFS.DiffIDs, digest.FromString(content))
		}
		config := toJSON(map[string]any{"rootfs": rootFS})
		f[digest.FromString(config).Encoded()+".json"] = config
		return digest.FromString(config).Encoded() + ".json"
	}
	f["manifest.json"] = toJSON([]legacyImage{
		{addConfig(layer), []string{"nginx:1.27", "registry.example:5000/web/nginx:stable"}, []string{"a/layer.tar"}},
		{addConfig(layer, "second layer"), []string{"pos/till:v1"}, []string{"b/layer.tar", "c/layer.tar"}},
	})
	return f
}

// layoutArchive has an index with the content of one platform, a referrer and a signature's tag.
func layoutArchive() files {
	f := files{}
	var children []oci.Descriptor
	for _, architecture := range []string{"amd64", "arm64", "riscv64"} {
		child := f.addImage(architecture, nil)
		child.Platform = &v1.Platform{OS: "linux", Architecture: architecture}
		children = append(children, child)
	}
	f.deleteBlob("layer of arm64")
	delete(f, "blobs/sha256/"+children[2].Digest.Encoded())
	index := f.addBlob(oci.TypeIndex, indexOf(children...))
	sbom, tag := f.addImage("sbom", &children[0]), oci.ReferrersTag(index.Digest)+".sig"
	f["index.json"] = indexOf(f.addImage("signature of the sbom", &sbom), sbom, children[0],
		named(index, "latest", "docker.io/library/app:latest"), named(f.addImage("signature", nil), "app:"+tag, ""))
	f["manifest.json"] = toJSON([]legacyImage{{"blobs/sha256/" + digest.FromString("config of amd64").Encoded(), []string{"app:latest"}, []string{"unread"}}})
	return f
}

// countingFile counts the bytes that are read from it.
type countingFile struct {
	*bytes.Reader
	count int
}

func (f *countingFile) ReadAt(p []byte, offset int64) (int, error) {
	n, err := f.Reader.ReadAt(p, offset)
	f.count += n
	return n, err
}

func TestLegacyFormat(t *testing.T) {
	layer := make([]byte, 400<<10) // too large for the cache of a compressed archive
	rand.NewChaCha8([32]byte{}).Read(layer)
	plain := legacyArchive(string(layer)).toTar()
	for _, archive := range [][]byte{plain, compress(plain)} {
		file := &countingFile{Reader: bytes.NewReader(archive)}
		contents, registry, err := push(file, Naming{})
		slices.Sort(registry.tags)
		if want := []string{"nginx:1.27", "pos/till:v1", "web/nginx:stable"}; err != nil || !slices.Equal(registry.tags, want) || !contents.HasNewDigests {
			t.Fatalf("set %v, want %v: %v", registry.tags, want, err)
		}
		if registry.uploaded != 4 || file.count > 3*len(archive) {
			t.Errorf("uploaded %d blobs, want 4; read %d bytes of an archive of %d", registry.uploaded, file.count, len(archive))
		}
		if pushed, err := contents.Push(t.Context(), registry, noProgress{}); err != nil || pushed.Blobs != 0 {
			t.Errorf("a repeated push uploaded %d blobs: %v", pushed.Blobs, err)
		}
	}
}

func TestLegacyFormatWithCompressedLayers(t *testing.T) {
	layer := string(compress([]byte("layer")))
	name := digest.FromString(layer).Encoded() + ".tar.gz"
	f := files{name: layer, "config": toJSON(map[string]any{"rootfs": v1.RootFS{DiffIDs: []digest.Digest{digest.FromString("layer")}}})}
	f["manifest.json"] = toJSON([]legacyImage{{Config: "config", Layers: []string{name}}})
	contents, registry, err := push(bytes.NewReader(f.toTar()), Naming{Repo: "app", Tag: "v1"})
	if err != nil || len(registry.tags) != 1 || contents.Images[0].manifests[0].Blobs[1].MediaType != v1.MediaTypeImageLayerGzip {
		t.Fatalf("set %v: %v", registry.tags, err)
	}
	byDiffID := maps.Clone(f)
	byDiffID[digest.FromString("layer").Encoded()] = layer
	byDiffID["unnamed"] = layer
	for _, other := range []string{digest.FromString("layer").Encoded(), "unnamed"} {
		byDiffID["manifest.json"] = toJSON([]legacyImage{{Config: "config", Layers: []string{other}}})
		if _, _, err := push(bytes.NewReader(byDiffID.toTar()), Naming{Repo: "app"}); err != nil {
			t.Errorf("a layer with the name %s: %v; want it pushed", other, err)
		}
	}
	f[name] += "x"
	if _, _, err := push(bytes.NewReader(f.toTar()), Naming{Repo: "app"}); !errors.Is(err, bundle.ErrDamaged) {
		t.Errorf("a changed layer: %v", err)
	}
}

func TestLayout(t *testing.T) {
	contents, registry, err := push(bytes.NewReader(layoutArchive().toTar()), Naming{Tag: "v2"})
	if err != nil || len(registry.tags) != 2 || !strings.HasSuffix(registry.tags[0], ".sig") || registry.tags[1] != "app:v2" {
		t.Fatalf("set %v, want the signature and then app:v2: %v", registry.tags, err)
	}
	if n := len(contents.Images); n != 4 || !slices.Equal(contents.Images[n-1].Omitted, []string{"linux/arm64", "linux/riscv64"}) {
		t.Errorf("want two referrers, two tags and two omitted platforms: %s", toJSON(contents.Images))
	}
}

func TestAForeignLayerIsPushedOnlyIfTheArchiveHasIt(t *testing.T) {
	f := files{}
	var layers []oci.Descriptor
	for _, content := range []string{"absent", "present"} {
		layer := f.addBlob("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip", content)
		layer.URLs = []string{"https://vendor.example/" + content}
		layers = append(layers, layer)
	}
	f.deleteBlob("absent")
	image := f.addBlob(oci.TypeDockerImage, toJSON(map[string]any{"schemaVersion": 2, "config": f.addBlob(v1.MediaTypeImageConfig, "{}"), "layers": layers}))
	f["index.json"] = indexOf(named(f.addBlob(oci.TypeDockerList, indexOf(image)), "app:v1", ""))

	contents, registry, err := push(bytes.NewReader(f.toTar()), Naming{})
	if err != nil || registry.uploaded != 2 || !slices.Equal(contents.Images[0].ListExternalLayers(), []digest.Digest{layers[0].Digest}) {
		t.Fatalf("the push uploads %d blobs, %v; want the config and the layer that is present", registry.uploaded, err)
	}
	if m := contents.Images[0].manifests; m[0].MediaType != oci.TypeDockerImage || m[1].MediaType != oci.TypeDockerList {
		t.Errorf("the manifests have the types %s and %s; want those of their descriptors", m[0].MediaType, m[1].MediaType)
	}
}

func TestImagesMayShareTheFileOfALayer(t *testing.T) {
	f := legacyArchive("layer")
	f["manifest.json"] = strings.ReplaceAll(f["manifest.json"], "b/layer.tar", "a/layer.tar")
	if _, registry, err := push(bytes.NewReader(f.toTar()), Naming{}); err != nil || len(registry.tags) != 3 {
		t.Errorf("the push sets %v, %v; want 3 tags", registry.tags, err)
	}
}

// failingFile cannot look at one file.
type failingFile struct {
	bundle.Archive
	name string
}

func (a failingFile) Stat(name string) (bundle.Entry, error) {
	if name == a.name {
		return bundle.Entry{}, fs.ErrPermission
	}
	return a.Archive.Stat(name)
}

func TestAnUnreadableLayerIsNoOmittedPlatform(t *testing.T) {
	archive := failingFile{read(t, layoutArchive()).archive, "blobs/sha256/" + digest.FromString("layer of arm64").Encoded()}
	if _, err := Read(t.Context(), archive, Naming{}); !errors.Is(err, fs.ErrPermission) {
		t.Errorf("reading the archive returns %v; want %v", err, fs.ErrPermission)
	}
}

func TestImagesThatIndexJSONOmits(t *testing.T) {
	f := legacyArchive("layer")
	for index, want := range map[string]int{`{"manifests":null}`: 3, indexOf(named(f.addImage("other", nil), "other:v1", "")): 4} {
		f["index.json"] = index
		if _, registry, err := push(bytes.NewReader(f.toTar()), Naming{}); err != nil || len(registry.tags) != want {
			t.Errorf("set %v, want %d tags: %v", registry.tags, want, err)
		}
	}
	config := f.addBlob(v1.MediaTypeImageConfig, "{}")
	f["index.json"] = indexOf(named(f.addBlob(oci.TypeImage, toJSON(map[string]any{"schemaVersion": 2, "config": config})), "app:v1", ""))
	f["manifest.json"] = toJSON([]legacyImage{{Config: "blobs/sha256/" + config.Digest.Encoded(), Layers: []string{"a/layer.tar"}}})
	if _, _, err := push(bytes.NewReader(f.toTar()), Naming{}); !strings.Contains(fmt.Sprint(err), "lacks its layers") {
		t.Errorf("a manifest without layers: %v", err)
	}
}

func TestRefusedArchivesSetNoTag(t *testing.T) {
	change := func(f files, edit func(files)) files { edit(f); return f }
	single := func(name string) files {
		return change(files{}, func(f files) { f["index.json"] = indexOf(named(f.addImage("one", nil), name, "")) })
	}
	legacy := func(config, content string, layers ...string) files {
		f := files{config: content, "layer": "layer", "bzip2": "BZh91AY&SY and more"}
		f["manifest.json"] = toJSON([]legacyImage{{Config: config, RepoTags: []string{"app:v1"}, Layers: layers}})
		return f
	}
	configOf := func(diffIDs ...digest.Digest) string {
		return toJSON(map[string]any{"rootfs": v1.RootFS{DiffIDs: diffIDs}})
	}
	layer, other := digest.FromString("layer"), digest.FromString("other")
	for _, c := range []struct {
		archive files
		naming  Naming
		want    string
	}{
		{files{"bin/sh": "from docker export"}, Naming{}, "docker save is needed"},
		{files{"index.json": "{}"}, Naming{}, "holds no images"},
		{files{"index.json": `{"manifests":[` + strings.Repeat("{},", maxImages) + "{}]}"}, Naming{}, "more than 10000 entries"},
		{files{"index.json": `{"manifests":[{"digest":"sha256:../../x"}]}`}, Naming{}, "invalid digest"},
		{single("v1"), Naming{}, "--repo"},
		{single("v1"), Naming{KeepsHost: true}, "without the name of a repository"},
		{single("Team/App:v1"), Naming{}, "another name with --repo"},
		{single("app:v1+build"), Naming{}, "another tag with --tag"},
		{change(single("app:v1"), func(f files) { f.deleteBlob("layer of one") }), Naming{}, "lacks its blob"},
		{change(layoutArchive(), func(f files) { f.deleteBlob("layer of amd64") }), Naming{}, "none of its platforms"},
		{change(legacyArchive("layer"), func(f files) { f["c/layer.tar"] = "second LAYER" }), Naming{}, "does not match its digest"},
		{change(legacyArchive("layer"), func(f files) { f["b/layer.tar"] = "->../../etc/passwd" }), Naming{}, "is missing"},
		{change(single("app:v1"), func(f files) { f.deleteBlob("config of one") }), Naming{}, "lacks its blob"},
		{files{"index.json": indexOf(named(files{}.addImage("one", nil), "app:v1", ""))}, Naming{}, "lacks the manifest"},
		{change(files{}, func(f files) { f["index.json"] = indexOf(named(f.addBlob(oci.TypeImage, "[]"), "app:v1", "")) }), Naming{}, digest.FromString("[]").String() + ": "},
		{change(single("app:v1"), func(f files) {
			name := "blobs/sha256/" + f.addImage("one", nil).Digest.Encoded()
			f[name] = strings.Replace(f[name], "subject", "Subject", 1)
		}), Naming{}, "does not match its digest"},
		{change(legacy("config", ""), func(f files) { delete(f, "config") }), Naming{}, `"config" is missing`},
		{legacy(other.Encoded()+".json", configOf(layer), "layer"), Naming{}, "does not match its digest"},
		{legacy("config", "["), Naming{}, "is not the config of an image"},
		{legacy("config", configOf(layer, other), "layer"), Naming{}, "is not the config of an image"},
		{legacy("config", configOf("sha256:../x"), "layer"), Naming{}, `"config": `},
		{legacy("config", configOf(other, layer), "layer", "layer"), Naming{}, "two different layers"},
		{legacy("config", configOf(layer), "bzip2"), Naming{}, "compressed with bzip2"},
		{legacyArchive("layer"), Naming{Repo: "app", Tag: "v1"}, "two different images"},
	} {
		if _, registry, err := push(bytes.NewReader(c.archive.toTar()), c.naming); !strings.Contains(fmt.Sprint(err), c.want) || len(registry.tags) > 0 {
			t.Errorf("set %v, and got %v, want %q", registry.tags, err, c.want)
		}
	}
	for _, whole := range [][]byte{legacyArchive("layer").toTar(), layoutArchive().toTar()} {
		for at := 0; at < len(whole); at += 256 {
			if _, registry, err := push(bytes.NewReader(whole[:at]), Naming{}); err == nil || len(registry.tags) > 0 {
				t.Fatalf("cut at %d: set %v, %v", at, registry.tags, err)
			}
		}
	}
}

func TestNames(t *testing.T) {
	for name, want := range map[string][2]string{
		"nginx:1":                            {"nginx", "docker.io/library/nginx"},
		"docker.io/library/nginx:1":          {"nginx", "docker.io/library/nginx"},
		"index.docker.io/pos/till:1":         {"pos/till", "docker.io/pos/till"},
		"localhost/app:1":                    {"app", "localhost/app"},
		"Registry.example:5000/library/a:1":  {"library/a", "registry.example_5000/library/a"},
		"ghcr.io/team/app:1@sha256:0123abcd": {"team/app", "ghcr.io/team/app"},
	} {
		for i, naming := range []Naming{{}, {KeepsHost: true}} {
			if repo, tag, err := naming.resolve(splitName(name)); repo != want[i] || tag != "1" {
				t.Errorf("%s with %+v: %s:%s, %v, want %s", name, naming, repo, tag, err, want[i])
			}
		}
	}
}

func TestAnImageThatIsListedTwiceIsPushedOnce(t *testing.T) {
	image := func(repo, tag string, d digest.Digest) Image { return Image{Repo: repo, Tag: tag, Digest: d} }
	c := Contents{Images: []Image{image("b", "1", "x"), image("a", "", "y"), image("a", "1", "x"), image("a", "2", "x"), image("a", "", "x"), image("a", "", "y"), image("a", "1", "x")}}

	err := c.sortAndCheckNames()

	var names []string
	for _, image := range c.Images {
		names = append(names, image.Name())
	}
	if want := "a@x a@y a:1 a:2 b:1"; err != nil || strings.Join(names, " ") != want {
		t.Errorf("the images are %q, %v; want %s", names, err, want)
	}
}

func checkPush(t *testing.T, archive []byte) {
	if _, registry, err := push(bytes.NewReader(archive), Naming{}); errors.Is(err, errRefused) || (err != nil && len(registry.tags) > 0) {
		t.Errorf("set %v, and failed: %v", registry.tags, err)
	}
}

func FuzzImageArchive(f *testing.F) {
	f.Add(legacyArchive("layer").toTar())
	f.Add(layoutArchive().toTar())
	f.Add(compress(layoutArchive().toTar()))
	f.Fuzz(checkPush)
}

// FuzzImageLists changes the lengths of the lists, which the checksums of tar keep FuzzImageArchive from.
func FuzzImageLists(f *testing.F) {
	f.Add(layoutArchive()["index.json"], legacyArchive("layer")["manifest.json"])
	f.Fuzz(func(t *testing.T, index, manifest string) {
		layout, legacy := layoutArchive(), legacyArchive("layer")
		layout["index.json"], legacy["manifest.json"] = index, manifest
		checkPush(t, layout.toTar())
		checkPush(t, legacy.toTar())
	})
}
