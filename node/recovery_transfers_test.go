package node

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
)

// troubledReader calls trouble after each step bytes, up to a number of times.
type troubledReader struct {
	from        io.Reader
	trouble     func()
	step, times int
	read        int
}

func (r *troubledReader) Read(p []byte) (int, error) {
	if r.read >= r.step && r.times > 0 {
		r.read = 0
		r.times--
		r.trouble()
	}
	if r.read < r.step/2 { // these bytes arrive, and a cut loses the later ones
		time.Sleep(time.Millisecond)
	}
	n, err := r.from.Read(p[:min(len(p), 32<<10)])
	r.read += n
	return n, err
}

// laptopClient returns an operator's client for node 0 on the host "laptop".
func (c *cluster) laptopClient() *client.Client {
	token := func() (string, error) { return OperatorToken(filepath.Join(c.dir, "n0", "mesh.secret"), time.Now()) }
	return client.New(client.Config{HTTPClient: simnet.Of(c.t).Host("laptop").Client(), Server: c.url(0, ""), Token: token})
}

func TestLongCommandsOutlastStallsAndCuts(t *testing.T) {
	t.Parallel()
	const size = 6 << 20 // more than the network buffers
	img := newImage(size)
	for name, row := range map[string]struct {
		times   int
		trouble func(*simnet.Network)
	}{
		"a drive stalls": {1, func(*simnet.Network) { time.Sleep(2 * time.Minute) }},
		"connections break": {5, func(network *simnet.Network) {
			network.Cut("laptop", "n0")
			time.AfterFunc(time.Second, func() { network.Heal("laptop", "n0") })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // takes minutes
				disturb := func(r io.Reader) io.Reader {
					return &troubledReader{from: r, trouble: func() { row.trouble(simnet.Of(t)) }, step: size / 8, times: row.times}
				}
				download := func(body io.ReadCloser, err error) io.Reader {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
					defer body.Close()
					archive, err := io.ReadAll(disturb(body))
					if err != nil {
						t.Fatalf("the download ended after %d bytes: %v", len(archive), err)
					}
					return disturb(bytes.NewReader(archive))
				}
				centre := &headOffice{cluster: newCluster(t, 1, withProductionTiming)}
				centre.push(0, "app", "v1", img)
				backup := download(centre.laptopClient().BackupUnconfirmed(t.Context(), true, nil))
				bundle := download(centre.laptopClient().ExportBundle(t.Context(), admin.BundleRequest{Repos: []string{"app"}}))

				ship := &headOffice{cluster: newCluster(t, 1, withProductionTiming)}
				ship.trustKeyOf(centre)
				centre.stopAll()
				if _, err := ship.laptopClient().ImportBundle(t.Context(), bundle, admin.ImportOptions{}); err != nil {
					t.Fatalf("the import: %v", err)
				}
				ship.pull(0, "app", "v1", img)

				anonymous := client.New(client.Config{HTTPClient: simnet.Of(t).Host("laptop").Client(), Server: ship.url(0, "")})
				blob, d := random(size / 4)
				if err := anonymous.Pusher().PushBlob(t.Context(), "unsigned", d, disturb(bytes.NewReader(blob))); err != nil {
					t.Fatalf("the push of an unsigned import: %v", err)
				}
				ship.do(0, http.StatusOK, http.MethodHead, "/v2/unsigned/blobs/"+d.String(), nil)
				ship.stopAll()

				restored := newCluster(t, 1, withProductionTiming)
				if _, err := restored.laptopClient().Restore(t.Context(), backup); err != nil {
					t.Fatalf("the restore: %v", err)
				}
				restored.pull(0, "app", "v1", img)
			})
		})
	}
}

// roundRobin sends each request to the next node, and cuts each response after 200 KB.
type roundRobin struct {
	*cluster
	requests atomic.Int32
}

func (b *roundRobin) Do(req *http.Request) (*http.Response, error) {
	req.URL.Host = b.nodes[int(b.requests.Add(1))%len(b.nodes)].Addr()
	resp, err := simnet.Of(b.t).Client().Do(req)
	if err == nil {
		resp.Body = cutAfter(resp.Body, 200_000)
	}
	return resp, err
}

func TestBackupResumesBehindABalancer(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 2)
		img := newImage(1 << 20)
		c.push(0, "app", "v1", img)
		token := func() (string, error) { return c.token(time.Now()), nil }
		operator := client.New(client.Config{HTTPClient: &roundRobin{cluster: c}, Server: c.url(0, ""), Token: token})

		body, err := operator.Backup(t.Context(), true)
		if err != nil {
			t.Fatal(err)
		}
		defer body.Close()

		if archive, err := io.ReadAll(body); err != nil || !bytes.Contains(archive, img.blobs[img.layer()]) {
			t.Errorf("the backup has %d bytes, %v; want the whole layer", len(archive), err)
		}
	})
}

func TestOnlyItsAccountResumesATransfer(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		h := newHeadOffice(t)
		send := func(want int, login, method, path string) []byte {
			t.Helper()
			return h.do(0, want, method, "/flotilla/v1/"+path, nil, "Authorization", login, "Flotilla-Transfer", "the-name-of-this-backup").body
		}
		whole := send(http.StatusOK, annLogin, http.MethodPost, "backup")

		for _, method := range []string{http.MethodGet, http.MethodPost, http.MethodDelete} {
			send(http.StatusNotFound, ciLogin, method, "transfer")
		}
		for _, offsets := range []string{"sent=1&received=0", "sent=-1&received=0", "sent=0&received=-1", "sent=0&received=99999999"} {
			send(http.StatusConflict, annLogin, http.MethodPost, "transfer?"+offsets)
		}
		if rest := send(http.StatusOK, annLogin, http.MethodPost, "transfer?sent=0&received=100"); !bytes.Equal(rest, whole[100:]) {
			t.Errorf("the rest has %d bytes, want the last %d of the backup", len(rest), len(whole)-100)
		}
		send(http.StatusOK, annLogin, http.MethodDelete, "transfer")
		send(http.StatusNotFound, annLogin, http.MethodGet, "transfer")
	})
}

func TestVanishedImportHoldsUpNeitherTheNextNorAStop(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) { // measures the stop
		centre, ship := &headOffice{cluster: newCluster(t, 1)}, &headOffice{cluster: newCluster(t, 1)}
		ship.trustKeyOf(centre)
		importAndVanish := func() []byte {
			centre.push(0, "app", "v1", newImage(1<<20))
			bundle := centre.administer(http.MethodPost, "bundles/export", `{"repos":["app"]}`)
			ctx, kill := context.WithCancel(t.Context())
			defer kill()
			simnet.Of(t).Heal("laptop", "n0")
			source := &troubledReader{from: bytes.NewReader(bundle), step: len(bundle) / 2, times: 1, trouble: func() {
				time.Sleep(time.Second)
				simnet.Of(t).Cut("laptop", "n0")
				kill()
			}}
			if _, err := ship.laptopClient().ImportBundle(ctx, source, admin.ImportOptions{}); err == nil {
				t.Fatal("half an import has succeeded")
			}
			time.Sleep(time.Second)
			return bundle
		}

		ship.administer(http.MethodPost, "bundles/import", string(importAndVanish()))

		importAndVanish()
		began := time.Now()
		ship.nodes[0].Stop()
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("the stop took %v, want no wait for the import", took)
		}
	})
}

func TestVanishedUploadLeavesItsRoomToTheRepetition(t *testing.T) {
	t.Parallel()
	const size = 2 << 20
	img := newImage(size)
	for name, upload := range map[string]func(ctx context.Context, to *client.Client, content io.Reader) error{
		"restore": func(ctx context.Context, to *client.Client, content io.Reader) error {
			_, err := to.Restore(ctx, content)
			return err
		},
		"restore of a repository": func(ctx context.Context, to *client.Client, content io.Reader) error {
			return to.RestoreBlob(ctx, "app", img.layer(), content)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simnet.RunSimulated(t, func(t *testing.T) { // the node must notice the break first
				content := img.blobs[img.layer()]
				if name == "restore" {
					source := &headOffice{cluster: newCluster(t, 1)}
					source.push(0, "app", "v1", img)
					content = source.administer(http.MethodPost, "backup?blobs", "")
					source.stopAll()
				}
				c := newCluster(t, 1, withCapacity("4MiB"))
				ctx, kill := context.WithCancel(t.Context())
				defer kill()
				dying := &troubledReader{from: bytes.NewReader(content), step: size * 7 / 8, times: 1, trouble: func() {
					time.Sleep(time.Second)
					simnet.Of(t).Cut("laptop", "n0")
					kill()
				}}
				if err := upload(ctx, c.laptopClient(), dying); err == nil {
					t.Fatal("a part of the upload has succeeded")
				}
				time.Sleep(time.Second)
				simnet.Of(t).Heal("laptop", "n0")

				if err := upload(t.Context(), c.laptopClient(), bytes.NewReader(content)); err != nil {
					t.Errorf("the repetition: %v", err)
				}
			})
		})
	}
}
