package node

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/test/simnet"
	"github.com/flotilla-registry/flotilla/node/internal/datadir"
	"github.com/flotilla-registry/flotilla/node/internal/health"
)

// damageMember pushes many images to a mesh of three, and returns the last. It stops node 2, and flips a bit in each
// file of its database, at that share of its length.
func (c *cluster) damageMember(at float64) (img image) {
	t := c.t
	t.Helper()
	for i := range 60 {
		img = newImage(100)
		c.push(2, "app", fmt.Sprint("v", i), img)
	}
	c.push(2, "app", "last", img)
	c.nodes[2].Stop()
	c.restart(2) // moves the database's log into its files
	c.nodes[2].Stop()
	files, _ := filepath.Glob(filepath.Join(c.cfgs[2].Data, datadir.CatalogDir, "state", "db-*", "*.sst"))
	if len(files) == 0 {
		t.Fatal("nothing to damage")
	}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err == nil {
			b[int(at*float64(len(b)))] ^= 1
			err = os.WriteFile(file, b, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return img
}

// TestDamagedListOfMembers: the first block has the members. The node asks for them again,
// at the addresses that it remembers if the node of --join is gone.
func TestDamagedListOfMembers(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 3)
		img := c.damageMember(0)
		c.cfgs[2].Join = []string{c.nodes[2].GossipAddr()} // nothing listens there any more
		c.nodes[2] = c.start(c.cfgs[2])
		c.await("the metadata", func() error { return cmp.Or(c.reopenIfDue(2), c.tryPull(2, "app", "last", img)) })
		c.awaitVoters(3)
		c.push(2, "app", "next", newImage(100))
	})
}

// TestRecoverFromDamaged: the others give up their metadata for that of the first node, so all
// of it must be readable. That of a later node need not be.
func TestRecoverFromDamaged(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newSmallCluster(t, 3)
		c.damageMember(0.5)
		for _, yes := range []bool{false, true} {
			_, err := Recover(Recovery{Data: c.cfgs[2].Data, Voters: []string{"n2", "n1"}, Yes: yes})
			if err == nil || !strings.Contains(err.Error(), "name another node first") {
				t.Fatalf("with --yes=%v: %v", yes, err)
			}
		}
		_, err := Recover(Recovery{Data: c.cfgs[2].Data, Voters: []string{"n1", "n2"}})
		checkErrorText(t, "the preview of the second node", err, "")
		if done, err := Recover(Recovery{Data: c.cfgs[2].Data, Voters: []string{"n1", "n2"}, Yes: true}); err != nil || done.Aside == "" {
			t.Errorf("as the second node: %+v, %v", done, err)
		}
	})
}

// TestMissingIdentity: the node takes no new id and key over its old metadata.
func TestMissingIdentity(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		c := newCluster(t, 1, func(cfg *Config) { // a new disk for the metadata is not metadata
			if err := os.MkdirAll(filepath.Join(cfg.Data, datadir.CatalogDir, "lost+found"), 0o700); err != nil {
				t.Fatal(err)
			}
		})
		c.nodes[0].Stop()
		for _, name := range []string{"node.json", "node.json.copy"} {
			if err := os.Remove(filepath.Join(c.cfgs[0].Data, name)); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := datadir.Open(c.cfgs[0].Data); err == nil || !strings.Contains(err.Error(), "node.json is missing") {
			t.Error(err)
		}
	})
}

// fileDamage is damage to the last file that matches a pattern.
type fileDamage struct {
	pattern string
	kind    damageKind
	offset  func(used int) int
}

func atStart(int) int       { return 0 }
func atMiddle(used int) int { return used / 2 }
func nearEnd(used int) int  { return used - 10 }

// withDamage returns a damaged copy of the victim's data directory.
func (l *damageLab) withDamage(all ...fileDamage) diskImage {
	files := maps.Clone(l.whole)
	for _, d := range all {
		names := slices.DeleteFunc(slices.Collect(maps.Keys(files)), func(name string) bool {
			matches, _ := path.Match(d.pattern, name)
			return !matches
		})
		if len(names) == 0 {
			l.t.Fatalf("no file matches %s", d.pattern)
		}
		name := slices.Max(names)
		files.damage(name, d.kind, d.offset(len(files[name].used)))
	}
	return files
}

// withBothStoresDamaged returns a data directory without a whole copy of the metadata.
func (l *damageLab) withBothStoresDamaged() diskImage {
	return l.withDamage(fileDamage{"raft/raft/*.wal", zeroedBlock, atStart}, fileDamage{"raft/state/*/*.sst", truncation, atMiddle})
}

// TestKnownDamage runs the damage that has ended nodes of other systems, or made them forget changes.
func TestKnownDamage(t *testing.T) {
	t.Parallel()
	rows := map[string][]fileDamage{
		"the last record of the manifest (pebble#4560)":  {{"raft/state/*/MANIFEST-*", flippedBit, nearEnd}},
		"the middle of the manifest":                     {{"raft/state/*/MANIFEST-*", flippedBit, atMiddle}},
		"a bit in a table":                               {{"raft/state/*/*.sst", flippedBit, atMiddle}},
		"a short table":                                  {{"raft/state/*/*.sst", truncation, atMiddle}},
		"an empty CURRENT":                               {{"raft/state/CURRENT", truncation, atStart}},
		"zeros in the middle of the log":                 {{"raft/raft/*.wal", zeroedBlock, atMiddle}},
		"zeros at the end of the log":                    {{"raft/raft/*.wal", zeroedBlock, nearEnd}},
		"an empty segment (ra#170, rabbitmq-mqtt#219)":   {{"raft/raft/*.wal", truncation, atStart}},
		"a missing segment (fabric#442)":                 {{"raft/raft/*.wal", deletedFile, atStart}},
		"an empty bbolt file":                            {{"raft/raft/wal-meta.db", truncation, atStart}},
		"half of a bbolt file (nomad#14624, etcd#10518)": {{"raft/raft/wal-meta.db", truncation, func(int) int { return 8192 }}},
		"a deleted bbolt file (consul#15648)":            {{"raft/raft/wal-meta.db", deletedFile, atStart}},
		"an empty identity (consul#3489, consul#19720)":  {{"node.json", truncation, atStart}},
		"no description of the snapshot (consul#12078)": {
			{"raft/snapshots/*/meta.json", deletedFile, atStart}, {"raft/snapshots/*/meta.json.copy", deletedFile, atStart},
		},
		"an empty snapshot and segment (influxdb#27654)": {
			{"raft/snapshots/*/meta.json", truncation, atStart}, {"raft/raft/*.wal", truncation, atStart},
		},
		"an empty segment in data of an earlier release": {
			{"raft/raft.mark", deletedFile, atStart}, {"raft/raft/*.wal", truncation, atStart},
		},
		"a table, and the list of segments with the votes": {
			{"raft/state/*/*.sst", deletedFile, atStart}, {"raft/raft/wal-meta.db", truncation, atStart},
		},
	}
	for name, size := range map[string]int{"lone node": 1, "voter": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simnet.Run(t, func(t *testing.T) {
				l := newDamageLab(t, size, true)
				for _, what := range slices.Sorted(maps.Keys(rows)) {
					l.expectRepair(what, l.withDamage(rows[what]...))
					if l.findWarning(health.MetadataRepaired) == "" {
						t.Errorf("%s: the status does not report a repair", what)
					}
				}
			})
		})
	}
}

// A lone node without a whole copy names the command that helps, and changes no file.
func TestLoneNodeBeyondRepair(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newDamageLab(t, 1, false)
		files := l.withBothStoresDamaged()
		for _, isManaged := range []bool{false, true} {
			l.cfgs[0].Managed = isManaged
			if err := l.startFrom(files); err == nil || !strings.Contains(err.Error(), "flotilla restore") {
				t.Fatalf("the start: %v", err)
			}
			left, err := readDiskImage(l.cfgs[0].Data)
			for name, f := range files {
				if err != nil || left[name].size != f.size || !bytes.Equal(bytes.TrimRight(f.used, "\x00"), left[name].used) {
					t.Errorf("%s has changed (%v)", name, err)
				}
			}
		}
	})
}

// A site without a whole copy needs no token, keeps its blobs while it is offline, and downloads none again.
func TestSiteLosesBothStores(t *testing.T) {
	t.Parallel()
	simnet.Run(t, func(t *testing.T) {
		l := newDamageLab(t, 0, false)
		l.cfgs[0].EdgeTokenFile = ""
		l.cfgs[0].Managed = true
		deleted := maps.Clone(l.whole)
		maps.DeleteFunc(deleted, func(name string, _ storedFile) bool { return strings.HasPrefix(name, "raft/") })
		for what, files := range map[string]diskImage{"damaged": l.withBothStoresDamaged(), "deleted": deleted} {
			restore := l.cutCentre()
			if err := l.startFrom(files); err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			l.await("the site", l.nodes[0].Ready)
			longAgo := time.Now().AddDate(0, -1, 0)
			for name := range files {
				if strings.HasPrefix(name, "blobs/") && os.Chtimes(path.Join(l.cfgs[0].Data, name), longAgo, longAgo) != nil {
					t.Fatalf("%s: %s is gone", what, name)
				}
			}
			l.operate(0, http.StatusAccepted, http.MethodPost, "gc")
			<-time.After(5 * time.Second)
			if a, _ := l.try(0, http.MethodGet, "/v2/"+labRepo+"/manifests/stable", nil); a.status == http.StatusOK {
				t.Errorf("%s: the site serves a tag that it cannot know: %s", what, a.body)
			}
			sent := l.centre.bytes.Load()
			downloads := l.centre.blobs.Load()
			restore()
			l.awaitHealed(what)
			l.centre.awaitShop(admin.SiteComplete, "", l.tags["stable"])
			if again := l.centre.blobs.Load() - downloads; again > 0 {
				t.Errorf("%s: %d requests for blobs, and %d bytes", what, again, l.centre.bytes.Load()-sent)
			}
			restore = l.cutCentre()
			l.awaitImages(what, "")
			restore()
			if !strings.Contains(l.findWarning(health.MetadataRepaired), "lost its tags") {
				t.Errorf("%s: the status does not report it", what)
			}
			l.await("the collection of blobs to resume", func() error {
				if l.nodes[0].catalog.IsReseeded() {
					return errors.New("it is held")
				}
				return nil
			})
		}
	})
}
