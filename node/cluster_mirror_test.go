package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/mesh/upstream/registrytest"
)

// registry starts a fake registry that ends with the test.
func registry(t *testing.T, system registrytest.System) *registrytest.Server {
	t.Helper()
	s, err := registrytest.StartOn(networkOf(t), system, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// outside starts a fake registry, and adds it as an upstream through node i.
func (c *cluster) outside(i int, system registrytest.System, change ...func(*admin.Upstream)) *registrytest.Server {
	c.t.Helper()
	s := registry(c.t, system)
	u := admin.Upstream{Host: s.Host, URL: s.URL}
	for _, f := range change {
		f(&u)
	}
	c.addUpstream(i, u)
	return s
}

// outsidePrivate is outside with an image, under the tag v, that only the mesh's account may
// pull there.
func (c *cluster) outsidePrivate(i int) (s *registrytest.Server, path func(rest string) string, image digest.Digest) {
	c.t.Helper()
	s = registry(c.t, registrytest.DockerHub)
	name := s.Name("app")
	s.Private(name)
	user, password := s.Account()
	c.addUpstream(i, admin.Upstream{Host: s.Host, URL: s.URL, Username: user, Password: password})
	return s, asNamed(s.Host, name), s.Image(name, "amd64", []int{1000}, "v").Digest
}

func (c *cluster) addUpstream(i int, u admin.Upstream) {
	c.t.Helper()
	body, err := marshalWhole(u)
	if err != nil {
		c.t.Fatal(err)
	}
	var done admin.UpstreamChange
	if err := json.Unmarshal(c.operate(i, http.StatusCreated, http.MethodPost, "upstreams", body...).body, &done); err != nil || !done.Everywhere {
		c.t.Fatalf("%+v, %v", done, err)
	}
}

// marshalWhole encodes an entry with its empty fields, so that it replaces all of a stored one but its secrets.
func marshalWhole(entry any) ([]byte, error) {
	fields := map[string]any{}
	for field, value := range reflect.ValueOf(entry).Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		switch {
		case value.IsZero() && (name == "password" || name == "clientKey"):
		case value.IsZero() && value.Kind() == reflect.Slice:
			fields[name] = []string{}
		default:
			fields[name] = value.Interface()
		}
	}
	return json.Marshal(fields)
}

// pullMirrored pulls an image as containerd does, by HEAD of the reference and then by
// digests, and checks every byte. form makes a path out of what follows the
// repository.
func (c *cluster) pullMirrored(i int, form func(rest string) string, ref string, want digest.Digest) error {
	head, err := c.try(i, http.MethodHead, form("/manifests/"+ref), nil)
	if err != nil || head.status != http.StatusOK || head.header.Get("Docker-Content-Digest") != want.String() {
		return fmt.Errorf("HEAD of %s: %d, %v, %w", ref, head.status, head.header, err)
	}
	return c.pullManifest(i, form, want)
}

func (c *cluster) pullManifest(i int, form func(rest string) string, d digest.Digest) error {
	a, err := c.try(i, http.MethodGet, form("/manifests/"+d.String()), nil)
	if err != nil || a.status != http.StatusOK || digest.FromBytes(a.body) != d {
		return fmt.Errorf("GET of manifest %s: %d, %.300s, %w", d, a.status, a.body, err)
	}
	m, err := oci.ParseManifest(a.header.Get("Content-Type"), d, a.body)
	if err != nil {
		return err
	}
	for _, b := range m.Blobs {
		a, err := c.try(i, http.MethodGet, form("/blobs/"+b.Digest.String()), nil)
		if err != nil || a.status != http.StatusOK || digest.FromBytes(a.body) != b.Digest {
			return fmt.Errorf("GET of blob %s: %d, %.300s, %v", b.Digest, a.status, a.body, err)
		}
	}
	if len(m.Children) > 0 { // the platform that is asked for
		return c.pullManifest(i, form, m.Children[0].Digest)
	}
	return nil
}

// asNamed is the form of containerd: the host in the query.
func asNamed(host, name string) func(string) string {
	return func(rest string) string { return "/v2/" + name + rest + "?ns=" + host }
}

// crossed returns how many bytes the nodes got from other zones of the mesh.
func (c *cluster) crossed() (bytes int64) {
	for _, n := range c.nodes {
		received, _ := n.blobs.Traffic()
		for _, way := range received {
			if way.From != "outside" {
				bytes += way.Bytes
			}
		}
	}
	return bytes
}

// mirrorMesh adds a mesh as the upstream of this one for all names.
func (c *cluster) mirrorMesh(head *cluster, change ...func(*admin.Upstream)) {
	c.t.Helper()
	u := admin.Upstream{Host: "*", URL: "http://" + head.nodes[0].Addr(), CheckAfter: time.Nanosecond}
	for _, f := range change {
		f(&u)
	}
	c.addUpstream(0, u)
}

// received returns how many bytes node i got from outside since its start.
func (c *cluster) received(i int) (bytes int64) {
	for _, one := range c.nodes[i].mirror.Counts() {
		for _, n := range one.Received {
			bytes += n
		}
	}
	return bytes
}

// lyingUpstream adds an upstream that has img's manifest under every name, and answers every
// request for a blob with as many zeros as img's largest layer has bytes.
func (c *cluster) lyingUpstream(host string, img image) {
	c.t.Helper()
	s := simnet.Of(c.t).StartServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := make([]byte, len(img.blobs[img.largest()]))
		switch {
		case strings.Contains(r.URL.Path, "/manifests/"):
			w.Header().Set("Content-Type", oci.TypeImage)
			body = img.manifest
		case strings.HasSuffix(r.URL.Path, "/tags/list"):
			body = []byte(`{"tags":["v"]}`)
		}
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		_, _ = w.Write(body)
	}))
	c.t.Cleanup(s.Close)
	c.addUpstream(0, admin.Upstream{Host: host, URL: s.URL})
}

func encodeReport(machine string, images ...admin.RunningImage) []byte {
	body, _ := json.Marshal(admin.MachineReport{Machine: machine, Verdict: admin.MachineUsesMesh, Images: images})
	return body
}

// reportRunning reports through node i what a machine runs.
func (c *cluster) reportRunning(i int, machine string, images ...admin.RunningImage) {
	c.t.Helper()
	c.operate(i, http.StatusAccepted, http.MethodPost, "machines", encodeReport(machine, images...)...)
}

func (c *cluster) expectMirrored(i int, s *registrytest.Server, name, ref string, want oci.Descriptor) {
	c.t.Helper()
	c.await("a pull of "+name+" "+ref, func() error { return c.pullMirrored(i, asNamed(s.Host, name), ref, want.Digest) })
}

// tagged returns an error unless a tag names want in the metadata. No upstream is asked.
func (c *cluster) tagged(repo, tag string, want digest.Digest) error {
	got, err := c.nodes[0].catalog.Manifest(c.t.Context(), repo, oci.Reference{Tag: tag})
	if err == nil && got.Digest != want {
		err = fmt.Errorf("%s names %s, want %s", tag, got.Digest, want)
	}
	return err
}

// sync adds a sync through node i, which begins it.
func (c *cluster) sync(i int, s admin.Sync) {
	c.t.Helper()
	body, err := marshalWhole(s)
	if err != nil {
		c.t.Fatal(err)
	}
	var done admin.SyncChange
	if err := json.Unmarshal(c.operate(i, http.StatusCreated, http.MethodPost, "syncs", body...).body, &done); err != nil || !done.Everywhere {
		c.t.Fatalf("%+v, %v", done, err)
	}
}

// syncStatus returns the status at node i of the sync of these repositories. It returns an error during an
// election, which callers wait out.
func (c *cluster) syncStatus(i int, repo string) (admin.SyncStatus, error) {
	a, err := c.try(i, http.MethodGet, "/flotilla/v1/syncs/status", nil, "Authorization", "Bearer "+c.token(time.Now()))
	if err != nil {
		return admin.SyncStatus{}, err
	}
	if a.status != http.StatusOK {
		return admin.SyncStatus{}, fmt.Errorf("status of the syncs at node %d: %d, %s", i, a.status, a.body)
	}
	var s admin.SyncsStatus
	if err := json.Unmarshal(a.body, &s); err != nil {
		return admin.SyncStatus{}, err
	}
	for _, one := range s.Syncs {
		if one.Repo == repo {
			return one, nil
		}
	}
	return admin.SyncStatus{}, fmt.Errorf("no sync of %s: %+v", repo, s)
}

// synced waits for the end of a sync's run, and returns its status. The wait begins anew whenever
// more tags are done, because a large sync can take minutes on a busy machine.
func (c *cluster) synced(i int, repo string) (s admin.SyncStatus) {
	c.t.Helper()
	hasEnded := func() bool { return s.State == admin.SyncCurrent || s.State == admin.SyncBehind }
	for !hasEnded() {
		const tagsPerWait = 100
		next := s.TagsDone + tagsPerWait
		c.await("the end of the sync of "+repo, func() (err error) {
			s, err = c.syncStatus(i, repo)
			if err == nil && !hasEnded() && s.TagsDone < next {
				err = fmt.Errorf("%+v", s)
			}
			return err
		})
	}
	return s
}

// again runs a sync once more.
func (c *cluster) again(i int, repo string) admin.SyncStatus {
	c.t.Helper()
	before := c.synced(i, repo)
	c.operate(i, http.StatusAccepted, http.MethodPost, "syncs/run?"+url.Values{"repo": {repo}}.Encode())
	c.await("another run of "+repo, func() error {
		s, err := c.syncStatus(i, repo)
		if err == nil && !s.Began.After(before.Began) {
			err = errors.New("the last run is told of")
		}
		return err
	})
	return c.synced(i, repo)
}

// mustPull pulls a mirrored image through each node, by its tag.
func (c *cluster) mustPull(s *registrytest.Server, name, tag string, want digest.Digest) {
	c.t.Helper()
	for i := range c.nodes {
		if err := c.pullMirrored(i, asNamed(s.Host, name), tag, want); err != nil {
			c.t.Errorf("node %d: %v", i, err)
		}
	}
}

// awaitAdopted waits until repo is the mesh's own.
func (c *cluster) awaitAdopted(repo string) {
	c.t.Helper()
	c.await("the end of the take-over", func() error {
		if _, isMirrored := c.nodes[0].mirror.Resolve("", repo); isMirrored {
			return fmt.Errorf("%s is mirrored", repo)
		}
		return nil
	})
}
