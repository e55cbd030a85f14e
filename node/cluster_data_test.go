package node

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// restore restores an archive through node 0, and returns the warnings as one text.
func (c *cluster) restore(archive []byte) (restored admin.Restored, warnings string) {
	c.t.Helper()
	if err := json.Unmarshal(c.operate(0, http.StatusOK, http.MethodPost, "restore", archive...).body, &restored); err != nil {
		c.t.Fatal(err)
	}
	return restored, restored.Warning
}

// backup returns an archive of the mesh as node i makes it.
func (c *cluster) backup(i int, query string) []byte {
	c.t.Helper()
	return c.operate(i, http.StatusOK, http.MethodPost, "backup"+query).body
}

// reopenIfDue restarts node i if Run would, and returns any other error with which it has ended.
func (c *cluster) reopenIfDue(i int) error {
	select {
	case err := <-c.nodes[i].fatal:
		c.nodes[i].Stop()
		if !errors.Is(err, metadata.ErrReopen) {
			return err
		}
		c.nodes[i] = c.start(c.cfgs[i])
	default:
	}
	return nil
}

// keepPorts makes all nodes return at their addresses, as real ones do.
func (c *cluster) keepPorts() {
	for i, n := range c.nodes {
		c.cfgs[i].PeerListen = n.peerAddr
		c.cfgs[i].GossipListen = n.GossipAddr()
	}
}

func (c *cluster) stopAll() {
	for _, n := range c.nodes {
		n.Stop()
	}
}

// copyData returns the data directory of the running node i.
func (c *cluster) copyData(i int) (files diskImage) {
	c.await("a copy of the data directory", func() (err error) {
		files, err = readDiskImage(c.cfgs[i].Data)
		return err
	})
	return files
}

// revertData stops node i, and replaces its data directory.
func (c *cluster) revertData(i int, files diskImage) {
	c.nodes[i].Stop()
	if err := files.write(c.cfgs[i].Data); err != nil {
		c.t.Fatal(err)
	}
}

// storedFile is a file of a data directory. Most of a preallocated one is zeros, which used omits.
type storedFile struct {
	used []byte
	size int
}

// diskImage holds the files of a data directory, by their relative paths with slashes.
type diskImage map[string]storedFile

// readDiskImage reads the directory of an idle node, as kill -9 would leave it.
func readDiskImage(dir string) (diskImage, error) {
	files := diskImage{}
	return files, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, name))
		files[name] = storedFile{used: bytes.Clone(bytes.TrimRight(b, "\x00")), size: len(b)}
		return err
	})
}

func (d diskImage) write(dir string) error {
	err := os.RemoveAll(dir)
	for name, f := range d {
		path := filepath.Join(dir, name)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, f.used, 0o600), os.Truncate(path, int64(f.size)))
	}
	return err
}

// groupByKind returns the sorted paths for each kind of file: those that differ only in numbers and digests.
func (d diskImage) groupByKind() map[string][]string {
	variable := regexp.MustCompile(`([0-9a-f]{2}/)?[0-9a-f-]{32,}|[0-9]+`)
	kinds := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(d)) {
		kind := variable.ReplaceAllString(name, "*")
		kinds[kind] = append(kinds[kind], name)
	}
	return kinds
}

type damageKind string

const (
	flippedBit  damageKind = "a flipped bit"
	zeroedBlock damageKind = "a zeroed block"
	truncation  damageKind = "truncation"
	deletedFile damageKind = "deletion"
	deletedDirs damageKind = "deletion of directories"
)

// damage changes a file at an offset within its used part.
func (d diskImage) damage(name string, kind damageKind, at int) {
	const blockSize = 4096
	f := d[name]
	f.used = bytes.Clone(f.used)
	switch kind {
	case flippedBit:
		f.used[at] ^= 1 << (at % 251 % 8)
	case zeroedBlock:
		start := at / blockSize * blockSize
		clear(f.used[start:min(start+blockSize, len(f.used))])
	case truncation:
		f = storedFile{used: f.used[:at], size: at}
	case deletedFile:
		delete(d, name)
		return
	}
	d[name] = f
}

func (c *cluster) deleteData(i int, names ...string) {
	c.t.Helper()
	if err := os.RemoveAll(filepath.Join(append([]string{c.cfgs[i].Data}, names...)...)); err != nil {
		c.t.Fatal(err)
	}
}

// mustRecover recovers node i, which is stopped.
func (c *cluster) mustRecover(i int, voters ...string) Recovered {
	c.t.Helper()
	out, err := Recover(Recovery{Data: c.cfgs[i].Data, Voters: voters, Yes: true})
	if err != nil {
		c.t.Fatalf("recover node %d: %v", i, err)
	}
	return out
}
