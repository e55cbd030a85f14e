package node

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// awaitRemovedNodes waits until the status of each of nodes lists these removed nodes, and warns unless there are none.
func (m *zonedMesh) awaitRemovedNodes(want []string, nodes ...int) {
	m.t.Helper()
	m.await("the list of removed nodes", func() error {
		m.refresh()
		for _, i := range nodes {
			s := m.nodes[i].Status(m.t.Context())
			var names []string
			for _, n := range s.RemovedNodes {
				names = append(names, n.Name)
			}
			isWarned := slices.ContainsFunc(s.Warnings, func(w admin.Warning) bool { return w.Code == string(health.RemovedNodes) })
			if !slices.Equal(names, want) || isWarned != (len(want) > 0) {
				return fmt.Errorf("node %d lists %q with the notes %q, want %q", i, names, s.Notes, want)
			}
		}
		return nil
	})
}

// The survivors change the secret, as after any loss of disks. The old nodes then start, and nothing fences them.
func TestOldZoneReturnsWithTheOldSecret(t *testing.T) {
	t.Parallel()
	for name, keepsOld := range map[string]bool{"after the change": false, "during the change": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.RunSimulated(t, func(t *testing.T) {
				const a, b = 0, 1
				m := newZonedMesh(t, "ab")
				m.kill(a)
				m.awaitNoLeader(b)
				m.failOver(b, "b")
				m.awaitRemovedNodes([]string{"n0"}, b)
				m.awaitHealthy(b)

				secrets := strings.Repeat("5e", 32) + "\n"
				if keepsOld {
					old, _ := os.ReadFile(m.nodes[b].cfg.SecretFile)
					secrets += string(old)
				}
				m.processes[b].stop()
				_ = m.awaitExit(b)
				m.cfgs[b].SecretFile = filepath.Join(t.TempDir(), "mesh.secret")
				if err := os.WriteFile(m.cfgs[b].SecretFile, []byte(secrets), 0o600); err != nil {
					t.Fatal(err)
				}
				m.run(b)
				m.awaitReady(b)

				m.run(a)
				m.awaitWarningCode(b, health.RemovedNodes, "n0 was removed by a failover", "another secret")
				if s := m.nodes[b].Status(t.Context()); s.Health == "ok" {
					t.Errorf("beside a removed node that runs, the health is ok, with the notes %q; want a problem", s.Notes)
				}

				m.kill(a)
				if err := m.nodes[b].Remove(t.Context(), "n0"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute)
				m.awaitRemovedNodes(nil, b)
				m.awaitHealthy(b)
			})
		})
	}
}

// Zone a has removed the nodes of zone b, so only a search finds it. The node that has carried out the failover is stopped.
func TestAnyLeaderFindsTheOldZone(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		m := newZonedMesh(t, "aaabbb")
		a, b := m.inZone("a"), m.inZone("b")
		m.cutOff(a...)
		m.awaitNoLeader(b...)
		newest := m.failOver(b[0], "b").NewestLog
		m.awaitRemovedNodes([]string{"n0", "n1", "n2"}, b...)
		for _, i := range b {
			m.await("the removal", func() error { return m.operatorAt(a[0]).RemoveMember(t.Context(), m.cfgs[i].Name) })
		}

		recovered := slices.IndexFunc(m.cfgs, func(cfg Config) bool { return cfg.Name == newest })
		m.await("three voters", func() error {
			if voters := m.nodes[recovered].catalog.Status().Voters; len(voters) < 3 {
				return fmt.Errorf("there are %d", len(voters))
			}
			return nil
		})
		m.kill(recovered)
		m.reconnect(a...)
		for _, i := range m.others(recovered) {
			m.awaitWarningCode(i, health.RecoveryLoss, "split in two")
		}
	})
}

func TestRestoreKeepsTheListOfRemovedNodes(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a, b = 0, 1
		m := newZonedMesh(t, "ab")
		m.applyDocument("pins: [{zone: b, repo: app}]\n")
		m.kill(a)
		m.awaitNoLeader(b)
		before, err := os.ReadFile(m.failOver(b, "b").Backup)
		if err != nil {
			t.Fatal(err)
		}

		// Without its origin, the node has only the replicated list.
		time.Sleep(time.Minute)
		if err := os.Remove(m.nodes[b].dataDir.Path("origin.json")); err != nil {
			t.Fatal(err)
		}
		m.operate(b, http.StatusOK, http.MethodPost, "restore?best-effort=true", before...)
		m.awaitRemovedNodes([]string{"n0"}, b)

		after := m.operate(b, http.StatusOK, http.MethodPost, "backup").body
		fresh := newCluster(t, 1, func(cfg *Config) { cfg.Name = "fresh" })
		fresh.operate(0, http.StatusOK, http.MethodPost, "restore?best-effort=true", after...)
		if removed := fresh.nodes[0].Status(t.Context()).RemovedNodes; len(removed) > 0 {
			t.Errorf("a new mesh has the removed nodes %+v from a backup, want none", removed)
		}
	})
}

// The cut-off zone keeps its saver, and deletes an image whose layer was only in the bucket.
func TestOldSaverCostsTheNewMeshNoLayer(t *testing.T) {
	t.Parallel()
	simnet.RunSimulated(t, func(t *testing.T) {
		const a, b = 0, 1
		bucket := new(memoryBucket)
		m := newZonedMesh(t, "ab", bucket.connect, withoutCache)
		m.applyDocument(bucketDocument + "  zones: [a, b]\n  outlastsZones: true\n")
		deleted, kept := newImage(1000), newImage(1001)
		m.push(a, "app0", "v1", deleted)
		m.push(a, "app1", "v1", kept)
		time.Sleep(10 * time.Minute) // a node evicts nothing so soon after its start
		m.moveToBucket(bucket, deleted, kept)

		beginOldSave := func() (pruningHeld string) {
			start := admin.BucketSaveStart{URL: testBucketURL, Snapshot: fmt.Sprint("old-", len(bucket.snapshots)), Snapshots: bucket.snapshots}
			save, err := m.operatorAt(a).BeginBucketSave(t.Context(), start)
			if err != nil {
				t.Fatal(err)
			}
			bucket.snapshots = append(bucket.snapshots, start.Snapshot)
			return save.PruningHeld
		}

		m.cutOff(a)
		m.awaitNoLeader(b)
		m.failOver(b, "b")
		m.awaitWarningCode(b, health.BucketSaves, "start flotilla bucket save --watch", "stop the old saver")
		expectTexts(t, "the old saver", beginOldSave(), "zone b does not answer")

		t.Log("the layers return by themselves, so the old side may remove zone b, and prune")
		m.await("the layers", func() error {
			for _, img := range []image{deleted, kept} {
				if _, err := os.Stat(m.blobFile(b, img.layer())); err != nil {
					return err
				}
			}
			return nil
		})
		m.await("the removal", func() error { return m.operatorAt(a).RemoveMember(t.Context(), "n1") })
		if held := beginOldSave(); held != "" {
			t.Errorf("without zone b, the old saver is held by %q, want nothing", held)
		}
		bucket.objects.Delete(deleted.layer())
		time.Sleep(10 * time.Minute)
		m.pull(b, "app0", "v1", deleted)

		t.Log("a save of the new mesh frees its disks, and stops the old saver")
		bucket.objects.Store(deleted.layer(), deleted.blobs[deleted.layer()])
		survivors := *m.cluster
		survivors.nodes = m.nodes[b:]
		survivors.cfgs = m.cfgs[b:]
		survivors.moveToBucket(bucket, kept)
		expectTexts(t, "the old saver", beginOldSave(), "1 snapshot that this mesh has not made")
	})
}
