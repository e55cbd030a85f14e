package node

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/durable"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// folder is a node's data folder, held under a lock for as long as the node
// runs. Besides what the other packages keep in it, it has
//
//	node.json     this node's UUID, and the mesh that it belongs to
//	node.key      its private key, made once, never sent
//	mesh.secret   the join secret, unless --secret-file names another file
//	lock          held by the running process
//	last-backup   when a backup was last taken through this node
//	raft/         the metadata
type folder struct {
	dir  string
	lock *os.File
	key  ed25519.PrivateKey

	mu     sync.Mutex // guards record
	record record
}

// catalogFolder is where the metadata is in the data folder.
const catalogFolder = "raft"

// record is node.json.
type record struct {
	ID      string         `json:"id"`
	Cluster string         `json:"cluster,omitempty"`
	Epoch   metadata.Epoch `json:"epoch,omitempty"`
	// Founding is set from the moment that the node decides to create Cluster until
	// its metadata holds it.
	Founding bool `json:"founding,omitempty"`
	// Returning is the mesh that this node was recovered into and has still to join
	// again, as a member without metadata.
	Returning string `json:"returning,omitempty"`
	// After is the epoch of Returning that this node was of. A node that is still of
	// it did not take part in the recovery.
	After metadata.Epoch `json:"after,omitempty"`
	// Displaced is the other mesh a member of which this node displaced: see
	// Node.heed.
	Displaced string `json:"displaced,omitempty"`
	// Promised is the one node that may create a mesh, as far as this node is
	// concerned, while this node belongs to none: see Node.expect.
	Promised string `json:"promised,omitempty"`
}

// mesh is the mesh that this node belongs to, or returns to, or "".
func (r record) mesh() string { return cmp.Or(r.Cluster, r.Returning) }

// openFolder locks dir, creating it where absent, and reads or makes the
// node's identity.
func openFolder(dir string) (*folder, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	lock, err := lockFile(filepath.Join(dir, "lock"))
	if errors.Is(err, errLocked) {
		return nil, fmt.Errorf("data folder %s: another flotilla process is using it", dir)
	}
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	f := &folder{dir: dir, lock: lock}
	if err := f.load(); err != nil {
		f.close()
		return nil, err
	}
	return f, nil
}

func (f *folder) close() { _ = f.lock.Close() } // closing drops the lock

func (f *folder) path(name string) string { return filepath.Join(f.dir, name) }

const lostIdentity = "put the file back, or run flotilla remove for this node on another one, and start it with an empty data folder and --join"

// load reads the identity, or makes one in an empty folder. The key is written
// before the record, so a record always has its key.
func (f *folder) load() error {
	b, err := os.ReadFile(f.path("node.json"))
	if errors.Is(err, fs.ErrNotExist) {
		if metadata.Exists(f.path(catalogFolder)) {
			return fmt.Errorf("data folder %s: it has metadata, but node.json is missing; %s", f.dir, lostIdentity)
		}
		return f.create()
	}
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	if err := json.Unmarshal(b, &f.record); err != nil || !trust.ValidID(f.record.ID) {
		return fmt.Errorf("data folder %s: node.json is damaged; %s", f.dir, lostIdentity)
	}
	b, err = os.ReadFile(f.path("node.key"))
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	block, _ := pem.Decode(b)
	if block == nil || len(block.Bytes) != ed25519.SeedSize {
		return fmt.Errorf("data folder %s: node.key is damaged; %s", f.dir, lostIdentity)
	}
	f.key = ed25519.NewKeyFromSeed(block.Bytes)
	return nil
}

func (f *folder) create() error {
	if point := unmounted(f.dir); point != "" {
		return fmt.Errorf("data folder %s: it is empty, and nothing is mounted at %s, which /etc/fstab names: mount the disk, or choose another folder with --data", f.dir, point)
	}
	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed)
	f.key = ed25519.NewKeyFromSeed(seed)
	b := pem.EncodeToMemory(&pem.Block{Type: "FLOTILLA NODE SEED", Bytes: seed})
	if err := durable.WriteFile(f.path("node.key"), b); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return f.save(record{ID: trust.NewID()})
}

// known returns the record of this node.
func (f *folder) known() record {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.record
}

// enter records that this node belongs to c from now on, or is creating it.
func (f *folder) enter(c metadata.Cluster, founding bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.change(record{ID: f.record.ID, Cluster: c.ID, Epoch: c.Epoch, Founding: founding})
}

// displace records that this node displaced a member of another mesh, or, with "",
// that its operator keeps the new mesh.
func (f *folder) displace(mesh string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := f.record
	next.Displaced = mesh
	return f.change(next)
}

// age is the time since this folder was made a node's.
func (f *folder) age() (time.Duration, error) {
	info, err := os.Stat(f.path("node.key"))
	if err != nil {
		return 0, err
	}
	return time.Since(info.ModTime()), nil
}

// covered reports whether this folder's path leads to another folder by now, as when a
// disk was mounted over it.
func (f *folder) covered() bool {
	ours, err := f.lock.Stat()
	if err != nil {
		return false
	}
	there, err := os.Stat(f.path("lock"))
	return errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(ours, there)
}

// giveUp records that this node is to return to the mesh without its metadata, and to
// another epoch.
func (f *folder) giveUp(c metadata.Cluster) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.change(record{ID: f.record.ID, Returning: c.ID, After: c.Epoch})
}

// promise records that id may create a mesh, and reports whether it may: the first
// node that asks may, others may not. A node that belongs to a mesh promises nothing.
func (f *folder) promise(id string) (bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.record.mesh() != "" || f.record.Promised != "" && f.record.Promised != id {
		return false, nil
	}
	return true, f.change(record{ID: f.record.ID, Promised: id})
}

// change replaces the record where it differs; f.mu is held.
func (f *folder) change(next record) error {
	if f.record == next {
		return nil
	}
	return f.save(next)
}

// save makes next the record once it is durable: what this node tells others must
// still hold after a crash.
func (f *folder) save(next record) error {
	b, err := json.MarshalIndent(next, "", "  ")
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	if err := durable.WriteFile(f.path("node.json"), append(b, '\n')); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	f.record = next
	return nil
}
