package node

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/client"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

func TestFailoverThereAndBack(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aabb")
		a, b := m.inZone("a"), m.inZone("b")
		images := m.pushMany(3, 1000, a...)
		m.expectRefusal(b[0], "b", nil, "has a leader", "main-zone b")

		m.kill(a...)
		lostAt := time.Now()
		m.awaitNoLeader(b...)
		m.expectRefusal(b[0], "c", nil, `no zone "c"`, "a, b")
		m.expectRefusal(b[0], "a", nil, "0 of the 2 members of zone a")

		t.Log("two commands at once give one epoch")
		preview, err := m.operatorAt(b[1]).Failover(t.Context(), "b", nil)
		if err != nil || preview.MayLosePushes || len(preview.Kept) != 2 || len(preview.Removed) != 2 || lostAt.Sub(preview.LastContact).Abs() > 5*time.Second {
			t.Fatalf("the preview after the loss at %s is %+v, %v; want 2 kept, 2 removed, that time, and no lost push", lostAt, preview, err)
		}
		askedAt := time.Now()
		var commands sync.WaitGroup
		for _, i := range b {
			commands.Go(func() {
				if _, err := m.operatorAt(i).StartFailover(t.Context(), preview.ToRequest(nil)); err != nil {
					t.Errorf("the command through node %d: %v, want it to start", i, err)
				}
			})
		}
		commands.Wait()
		result := m.awaitFailover(b[1], "b")
		m.expectRecoveries(1, b...)
		m.pullMany(images, b...)
		after := newImage(1001)
		m.push(b[1], "app", "after", after)

		t.Log("a repeat changes nothing")
		if again, err := m.operatorAt(b[0]).StartFailover(t.Context(), preview.ToRequest(nil)); err != nil || again.State != admin.FailoverDone {
			t.Errorf("the repeated command: %+v, %v; want the state done", again, err)
		}
		time.Sleep(time.Minute)
		m.expectRecoveries(1, b...)
		trail := m.readAuditTrail(b[1], "?operation=startFailover")
		if len(trail.Entries) != 1 || trail.Entries[0].Parameters["removed"] != "n0,n1" || !trail.Entries[0].Time.After(askedAt) {
			t.Errorf("the audit trail has %+v, want one failover after %s that has removed n0,n1", trail.Entries, askedAt)
		}
		m.awaitWarningCode(b[1], health.RemovedNodes, "n0 and n1 were removed")

		t.Log("the old machines only start, also the founder without --join")
		for _, i := range a {
			m.run(i)
		}
		m.awaitHealthy(0, 1, 2, 3)
		m.awaitRemovedNodes(nil, 0, 1, 2, 3)
		m.awaitLeaderIn("a", b[0])
		m.expectRecoveries(1, 0, 1, 2, 3)
		m.pull(0, "app", "after", after)
		m.push(0, "app", "back", newImage(1002))
		m.expectRefusal(b[0], "b", nil, "has a leader")

		t.Log("the backup restores the tags")
		archive, err := os.ReadFile(result.Backup)
		if err != nil {
			t.Fatal(err)
		}
		fresh := newCluster(t, 1, func(cfg *Config) { cfg.Name = "fresh" })
		fresh.operate(0, http.StatusOK, http.MethodPost, "restore?best-effort=true", archive...)
		fresh.do(0, http.StatusOK, http.MethodHead, "/v2/app0/manifests/v1", nil)
	})
}

func TestFailoverNeedsTheSecret(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "ab")
		added, err := m.operatorAt(0).AddAccount(t.Context(), admin.NewAccount{Name: "root", Kind: admin.UserAccount, Admin: true, Password: "a long password"})
		if err != nil {
			t.Fatalf("%+v: %v", added, err)
		}
		m.awaitHealthy(0, 1)
		m.kill(0)
		m.awaitNoLeader(1)
		preview, err := m.operatorAt(1).Failover(t.Context(), "b", nil)
		if err != nil {
			t.Fatal(err)
		}

		byPassword := client.New(client.Config{Server: m.url(1, ""), HTTPClient: simnet.Of(t).Client(), Account: "root", Password: "a long password"})
		_, err = byPassword.StartFailover(t.Context(), preview.ToRequest(nil))
		if client.StatusCode(err) != http.StatusForbidden {
			t.Fatalf("a failover with an administrator's password: %v, want status 403", err)
		}
		expectTexts(t, "the refusal", err.Error(), "the mesh's secret", "--secret-file")
		time.Sleep(time.Minute)
		m.expectRecoveries(0, 1)
	})
}

// The steps share one mesh, and none of them may leave a trace.
func TestFailoverRefusals(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aaabbb")
		a, b := m.inZone("a"), m.inZone("b")
		network := simnet.Of(t)
		m.kill(a[1], a[2])
		m.awaitNoLeader(a[0], b[0], b[1], b[2])

		t.Log("a node of the lost zone answers")
		m.expectRefusal(b[0], "b", nil, "n0 of zone a answers", "switch n0 off")
		network.Hold("n0", "n3")
		network.Hold("n0", "n4")
		_, err := m.operatorAt(b[0]).Failover(t.Context(), "b", nil)
		expectConflict(t, "a preview while only another survivor reaches it", err, "n0", "switch n0 off")
		m.kill(a[0])
		m.reconnect(a[0])

		t.Log("a survivor is frozen")
		whole := m.startablePreview(b[0])
		m.cutOff(b[2])
		m.expectRefusal(b[0], "b", nil, "no answer from n5", "--without n5")
		_, err = m.operatorAt(b[0]).StartFailover(t.Context(), whole.ToRequest(nil))
		expectConflict(t, "the command after its preview", err, "n5")
		m.expectRefusal(b[0], "b", []string{"n4", "n5"}, "n4 is in --without, but answers")

		t.Log("it wakes after the preview")
		partial := m.startablePreview(b[0], "n5")
		m.reconnect(b[2])
		_, err = m.operatorAt(b[0]).StartFailover(t.Context(), partial.ToRequest([]string{"n5"}))
		expectConflict(t, "the command after its preview", err, "n5 is not lost")

		t.Log("the lost zone returns while the command waits")
		m.startFailover(b[0], "b")
		for _, i := range a {
			m.run(i)
		}
		m.awaitHealthy(0, 1, 2, 3, 4, 5)

		t.Log("that command does not act in the next outage")
		m.kill(a...)
		time.Sleep(2 * time.Minute)
		m.expectRecoveries(0, b...)

		t.Log("--without leaves a survivor out, which rejoins later")
		m.cutOff(b[2])
		m.failOver(b[0], "b", "n5")
		m.reconnect(b[2])
		m.awaitHealthy(b...)
		m.expectRecoveries(1, b...)
	})
}

func (m *zonedMesh) startablePreview(i int, without ...string) admin.Failover {
	m.t.Helper()
	preview, err := m.operatorAt(i).Failover(m.t.Context(), "b", without)
	if err != nil || preview.State != admin.FailoverPossible {
		m.t.Fatalf("the preview without %q is %+v, %v; want a possible failover", without, preview, err)
	}
	return preview
}

// An office without votes survives too, and has received a push that zone b has missed.
func TestFailoverKeepsThirdZone(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a, b, office = 0, 1, 2
		m := newZonedMesh(t, "abc", func(cfg *Config) { cfg.NoVote = cfg.Zone != "a" })
		m.cutOff(b)
		last := newImage(1000)
		m.await("a push without zone b", func() error { return m.tryPush(a, "app", "last", last) })
		m.kill(a)
		m.reconnect(b)
		m.awaitNoLeader(b, office)

		m.expectRefusal(b, "b", nil, "n2 has changes that zone b lacks", "its zone c")
		if result := m.failOver(b, "c"); len(result.Kept) != 2 {
			t.Errorf("the failover has kept %+v, want both survivors", result.Kept)
		}
		m.pull(b, "app", "last", last)
	})
}

func TestFailoverSurvivesCrashes(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aaabbb")
		b := m.inZone("b")
		images := m.pushMany(2, 1000, 0)
		m.kill(m.inZone("a")...)
		m.awaitNoLeader(b...)

		t.Log("the chosen node dies with the promises of the others")
		chosenName := m.startablePreview(b[0]).NewestLog
		chosen := slices.IndexFunc(m.cfgs, func(cfg Config) bool { return cfg.Name == chosenName })
		others := slices.DeleteFunc(slices.Clone(b), func(i int) bool { return i == chosen })
		m.processes[chosen].stop()
		_ = m.awaitExit(chosen)
		unsupervised := m.start(m.cfgs[chosen])
		m.await("the survivors to meet again", func() error {
			_, err := m.operatorAt(others[0]).Failover(t.Context(), "b", nil)
			return err
		})
		m.startFailover(others[0], "b")
		if err := m.ended("the choice", unsupervised.fatal); !errors.Is(err, errRecoveryDue) {
			t.Fatalf("%s has ended with %v, want the restart for the recovery", chosenName, err)
		}
		unsupervised.crash()
		time.Sleep(time.Minute)
		m.expectRefusal(others[0], "b", []string{chosenName}, chosenName+" was chosen for an earlier failover", "flotilla recover")

		t.Log("its next process drops the plan")
		m.run(chosen)
		time.Sleep(time.Minute)
		m.expectRecoveries(0, b...)

		t.Log("another survivor dies after its promise, and rejoins at its start")
		m.startFailover(others[0], "b")
		m.await("the new epoch", func() error {
			if m.processes[chosen].node.Load().dataDir.CurrentState().Epoch.Recoveries() == 0 {
				return errors.New("it has not begun")
			}
			return nil
		})
		m.kill(others[1])
		time.Sleep(time.Minute)
		m.run(others[1])
		m.awaitReady(b...)
		m.awaitFailover(others[0], "b")
		m.expectRecoveries(1, b...)
		m.pullMany(images, b...)
	})
}

// No survivor has a cache, and each lacks some of the blobs. The clients never retry.
func TestPullsContinueThroughFailover(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		zones                   string
		dropsPackets, isManaged bool
		hasSlowRequest          bool
	}{
		"2+2, killed":           {zones: "aabb"},
		"2+2, with a slow stop": {zones: "aabb", hasSlowRequest: true},
		"3+3, killed":           {zones: "aaabbb"},
		"3+3, dropped packets":  {zones: "aaabbb", dropsPackets: true},
		"3+3, by --recover":     {zones: "aaabbb", dropsPackets: true, isManaged: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				m := newZonedMesh(t, row.zones, func(cfg *Config) {
					cfg.CacheSize = "0"
					cfg.Managed = row.isManaged
					withTiming := cfg.adjustTiming
					cfg.adjustTiming = func(t *timing) {
						withTiming(t)
						t.failoverIncompleteDelay = t.failoverSettleDelay
					}
				})
				a, b := m.inZone("a"), m.inZone("b")
				images := m.pushMany(6, 1000, a...)
				large := newImage(8 << 20)
				m.push(0, "large", "v1", large)
				m.heal("all copies", m.others(), m.placed(m.others(), images, false))
				if row.dropsPackets {
					m.cutOff(a...)
				} else {
					m.kill(a...)
				}
				m.awaitNoLeader(b...)

				if row.isManaged {
					m.restartWithRecoveryID(b[0])
				}
				var clients sync.WaitGroup
				isDone := make(chan struct{})
				defer clients.Wait()
				defer close(isDone)
				for _, i := range b {
					frozen := *m.cluster
					frozen.nodes = slices.Clone(m.nodes)
					clients.Go(func() { frozen.pullUntil(isDone, i, images) })
					clients.Go(func() { frozen.pushWhenWritable(i) })
					clients.Go(func() { frozen.downloadSlowly(isDone, i, large) })
					if row.hasSlowRequest {
						clients.Go(func() { frozen.sendSlowly(isDone, i) })
					}
				}

				began := time.Now()
				if !row.isManaged {
					m.failOver(b[1], "b")
					if took := time.Since(began); took > 30*time.Second {
						t.Errorf("pushes work %s after the command, want at most 30s", took)
					}
				}
				m.awaitHealthy(b...)
				t.Logf("healthy after %s", time.Since(began))
			})
		})
	}
}

func (m *zonedMesh) restartWithRecoveryID(i int) {
	m.processes[i].stop()
	_ = m.awaitExit(i)
	m.cfgs[i].Recover = "outage@b"
	m.cfgs[i].aloneTimeout = time.Second
	m.run(i)
	m.awaitReady(i)
}

// pullUntil pulls images through node i, and asks for its readiness as a load balancer does.
func (c *cluster) pullUntil(isDone <-chan struct{}, i int, images map[string]image) {
	for {
		for repo, img := range images {
			if err := c.tryPull(i, repo, "v1", img); err != nil {
				c.t.Errorf("pull %s through node %d: %v, want no failure", repo, i, err)
				return
			}
			if a, err := c.try(i, http.MethodGet, "/readyz", nil); err != nil || a.status != http.StatusOK {
				c.t.Errorf("/readyz of node %d: %d %s, %v; want 200", i, a.status, a.body, err)
				return
			}
			select {
			case <-isDone:
				return
			case <-time.After(5 * clientPause):
			}
		}
	}
}

// pushWhenWritable wants a push to succeed as soon as node i claims that it can.
func (c *cluster) pushWhenWritable(i int) {
	for began := time.Now(); time.Since(began) < 2*patience; time.Sleep(5 * clientPause) {
		if a, err := c.try(i, http.MethodGet, "/readyz?write", nil); err != nil || a.status != http.StatusOK {
			continue
		}
		if err := c.tryPush(i, "first", fmt.Sprint("n", i), newImage(1000)); err != nil {
			c.t.Errorf("node %d says that it is writable, but a push fails: %v", i, err)
		}
		return
	}
	c.t.Errorf("node %d never became writable", i)
}

// downloadSlowly keeps one download of img's layer open until isDone is closed, and then wants all its bytes.
func (c *cluster) downloadSlowly(isDone <-chan struct{}, i int, img image) {
	resp, err := simnet.Of(c.t).Client().Get(c.url(i, "/v2/large/blobs/"+img.layer().String()))
	if err != nil {
		c.t.Errorf("begin a download at node %d: %v", i, err)
		return
	}
	defer resp.Body.Close()

	var got bytes.Buffer
	for chunk := int64(64 << 10); err == nil; {
		select {
		case <-isDone:
			chunk = 1 << 30
		case <-time.After(time.Second):
		}
		_, err = io.CopyN(&got, resp.Body, chunk)
	}
	if err != io.EOF || !bytes.Equal(got.Bytes(), img.blobs[img.layer()]) {
		c.t.Errorf("the download at node %d has ended after %d bytes with %v, want the whole layer", i, got.Len(), err)
	}
}

// sendSlowly keeps a request running that delays the stop of node i, during which it meets the new epoch again.
func (c *cluster) sendSlowly(isDone <-chan struct{}, i int) {
	body, blanks := io.Pipe()
	req, _ := http.NewRequest(http.MethodPost, c.url(i, "/flotilla/v1/secrets/accepted"), body)
	req.Header.Set("Authorization", "Bearer "+c.token(time.Now()))
	var sending sync.WaitGroup
	defer sending.Wait()
	defer blanks.Close()
	sending.Go(func() {
		if resp, err := simnet.Of(c.t).Client().Do(req); err == nil {
			_ = resp.Body.Close()
		}
	})

	for {
		select {
		case <-isDone:
			return
		case <-time.After(time.Second):
			_, _ = blanks.Write(bytes.Repeat([]byte(" "), 1024))
		}
	}
}

// A build host, or a proxy in front of the node, has a download and an upload on one HTTP/2 connection.
func TestFailoverEndsAPushButNotThePullsOfItsConnection(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a, b, withTLS = 0, 1, 2
		cert, key := writePair(t, t.TempDir(), 1)
		m := newZonedMesh(t, "abb", func(cfg *Config) {
			cfg.NoVote = cfg.Zone == "b"
			if cfg.Name == "n2" {
				cfg.TLSCert = cert
				cfg.TLSKey = key
			}
		})
		large := newImage(1 << 20)
		m.push(a, "large", "v1", large)
		m.heal("all copies", m.others(), func() error {
			_, err := os.Stat(m.blobFile(withTLS, large.layer()))
			return err
		})

		// The small window keeps the rest of the download at the node.
		transport := simnet.Of(t).NewTransport()
		transport.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
		transport.ForceAttemptHTTP2 = true
		transport.HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: 16 << 10}
		defer transport.CloseIdleConnections()
		host := &http.Client{Transport: transport}
		origin := "https://" + m.nodes[withTLS].Addr()

		pull, err := host.Get(origin + "/v2/large/blobs/" + large.layer().String())
		if err != nil || pull.StatusCode != http.StatusOK || pull.ProtoMajor != 2 {
			t.Fatalf("the download begins with %+v, %v; want status 200 over HTTP/2", pull, err)
		}
		defer pull.Body.Close()
		upload, err := host.Post(origin+"/v2/large/blobs/uploads/", "", nil)
		if err != nil || upload.StatusCode != http.StatusAccepted {
			t.Fatalf("the upload begins with %+v, %v; want status 202", upload, err)
		}
		_ = upload.Body.Close()

		body, sender := io.Pipe()
		push, _ := http.NewRequest(http.MethodPatch, origin+upload.Header.Get("Location"), body)
		pushErr := make(chan error, 1)
		go func() {
			resp, err := host.Do(push)
			if err == nil {
				_ = resp.Body.Close()
			}
			pushErr <- err
		}()

		_, _ = sender.Write([]byte{0})
		m.kill(a)
		m.awaitNoLeader(b, withTLS)
		m.startFailover(b, "b")

		// Both requests make progress until the node ends the push, so that no timeout of an idle client does that.
		var got bytes.Buffer
		for len(pushErr) == 0 && err == nil {
			_, _ = sender.Write([]byte{0})
			_, err = io.CopyN(&got, pull.Body, 8<<10)
			time.Sleep(time.Second)
		}
		_ = sender.Close()
		if <-pushErr == nil {
			t.Error("the push has got an answer, want the restart to end it")
		}

		m.awaitFailover(b, "b")
		if _, err := io.Copy(&got, pull.Body); err != nil || !bytes.Equal(got.Bytes(), large.blobs[large.layer()]) {
			t.Errorf("the download has ended after %d bytes with %v, want the whole layer", got.Len(), err)
		}
	})
}

func (m *zonedMesh) readLossFile(i int) string {
	b, _ := os.ReadFile(filepath.Join(m.cfgs[i].Data, datadir.CatalogDir, "loss.json"))
	return string(b)
}
