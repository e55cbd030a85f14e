package datadir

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
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gofrs/flock"

	"github.com/flotilla-registry/flotilla/internal/durable"
	"github.com/flotilla-registry/flotilla/metadata"
	"github.com/flotilla-registry/flotilla/node/trust"
)

// Dir is a node's data directory, locked for as long as the node runs. Besides the files of
// other packages, it contains:
//
//   - node.json: this node's UUID and the mesh that it belongs to
//   - node.key: its private key, generated once and never sent
//   - mesh.secret: the join secret, unless --secret-file names another file
//   - lock: locked by the running process
//   - last-backup: the time of the last backup through this node
//   - fenced: present if the mesh was recovered without this node
//   - recoveries.json: where the log ended in recoveries that continued with it
//   - origin.json: the recovery with which the epoch began
//   - comparison.json: what a fenced node and the recovered mesh lack of each other
//   - before-failover.tar: a backup of the metadata, made by flotilla failover
//   - failover.json: the IDs of recoveries that this node has seen
//   - lost-changes: a warning of an earlier release, which the start moves to raft/loss.json
//   - expired.json: when this node last saw an account expire
//   - applied.json: the last version of the file of --apply
//   - pulls.json: pulls that the metadata does not have yet
//   - address.json: the address that this node chose last
//   - links.json: the speeds of the links from other zones and upstreams
//   - last-run.json: the peer address of the last run
//   - limited: present if the node first started with --capacity or --volume-size
//   - site.seed: the identity and settings of a site of one node
//   - sole-voter.json: the members, while this node is the only voter of several
//   - NAME.copy: a second copy with a checksum; see copies.go
//   - raft/: the metadata
type Dir struct {
	Root string
	lock *flock.Flock
	Key  ed25519.PrivateKey
	// IsSecretElsewhere says that the node does not use SecretFile, which is then neither copied nor restored.
	IsSecretElsewhere bool

	wasReadOnly  atomic.Bool // see HasBeenReadOnly
	restored     []string    // the files that SyncCopies has replaced
	deletedFence string      // the epoch of a fence that this start found deleted

	// A change of state holds both mutexes, so either is enough to read it.
	mu      sync.Mutex // held while a file is saved
	stateMu sync.Mutex // never held while waiting for the disk
	state   State
}

// CatalogDir is the subdirectory of the data directory that holds the metadata.
const CatalogDir = "raft"

// SoleVoterFile is the file of the data directory for metadata.Config.SoleVoterFile.
const SoleVoterFile = "sole-voter.json"

// KnownPeersFile is the file of the data directory in which gossip remembers the other nodes.
const KnownPeersFile = "peers.json"

// LinksFile is the file of the data directory for mesh.BlobsConfig.LinksPath.
const LinksFile = "links.json"

// AddressFile is the file of the data directory in which the node remembers its own address.
const AddressFile = "address.json"

// State is the content of node.json.
type State struct {
	ID      string         `json:"id"`
	Cluster string         `json:"cluster,omitempty"`
	Epoch   metadata.Epoch `json:"epoch,omitempty"`
	// Founding is true from the decision to create Cluster until the metadata has stored it.
	Founding bool `json:"founding,omitempty"`
	// IsRetired is true from when a managed node knows that it needs a new ID until it has one.
	IsRetired bool `json:"retired,omitempty"`
	// Returning is the ID of the mesh that this node must rejoin without metadata, after a recovery
	// or with a new ID.
	Returning string `json:"returning,omitempty"`
	// After is this node's epoch before the recovery. Peers that are still in that epoch missed the
	// recovery.
	After metadata.Epoch `json:"after,omitempty"`
	// Rival is the side of a split to which this node gives way. It may be earlier than After.
	Rival metadata.Epoch `json:"rival,omitempty"`
	// LastChange is the last command in the metadata that this node set aside for the recovery. If
	// MustKeepChanges is set, the node rejoins only a mesh that has that command.
	LastChange      LogPosition `json:"lastChange,omitzero"`
	MustKeepChanges bool        `json:"mustKeepChanges,omitempty"`
	// MayRenewIdentity lets a returning node that is not managed take a new ID if the recovery has removed it.
	MayRenewIdentity bool `json:"mayRenewIdentity,omitempty"`
	// Displaced is the ID of another mesh whose member this node has displaced; see
	// Node.refuseClientsIfDisplaced.
	Displaced string `json:"displaced,omitempty"`
	// OutdatedBy is the name of a node that has shown this directory to be an old copy; see
	// Node.refuseClientsAsOutdated. A recovery or --ignore-stray clears it.
	OutdatedBy string `json:"outdatedBy,omitempty"`
	// HasHeldBlobs is true once this node has recorded a loss for blobs that it brought into an empty mesh. It does
	// so only once, so that the hold can end.
	HasHeldBlobs bool `json:"heldBlobs,omitempty"`
	// Promised is the ID of the only node that this node allows to create a mesh. It is set only
	// while this node has no mesh; see Node.bootstrapWithExpected.
	Promised string `json:"promised,omitempty"`
}

// MeshID returns the ID of the mesh that this node belongs to or must rejoin, or "".
func (r State) MeshID() string { return cmp.Or(r.Cluster, r.Returning) }

// IsMember reports whether this node has joined a mesh, or has finished creating one.
func (r State) IsMember() bool { return r.Cluster != "" && !r.Founding }

// ErrInUse is the error of Open for a directory that another process has locked.
var ErrInUse = errors.New("another flotilla process is using it")

// Open creates dir if necessary, locks it, and loads or generates the node's identity.
func Open(dir string) (*Dir, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}

	// The library opens the file for reading, so a node also starts on a read-only disk.
	lock := flock.New(filepath.Join(dir, "lock"))
	isLocked, err := lock.TryLock()
	if err != nil {
		return nil, fmt.Errorf("data folder: %w", err)
	}
	if !isLocked {
		return nil, fmt.Errorf("data folder %s: %w", dir, ErrInUse)
	}

	f := &Dir{Root: dir, lock: lock}
	if err := f.loadIdentity(); err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// Close releases the lock.
func (f *Dir) Close() { _ = f.lock.Unlock() }

// Path returns the path of a file in the directory.
func (f *Dir) Path(name string) string { return filepath.Join(f.Root, name) }

const lostIdentityAdvice = "put the file back, or run flotilla remove for this node on another one, and start it with an empty data folder and --join"

// loadIdentity reads node.json and node.key, or creates them in an empty directory. The key is
// written first, so node.json never exists without it.
func (f *Dir) loadIdentity() error {
	b, _, err := f.readFile("node.json")
	if errors.Is(err, fs.ErrNotExist) {
		if metadata.Exists(f.Path(CatalogDir)) {
			return fmt.Errorf("data folder %s: it has metadata, but node.json is missing; %s", f.Root, lostIdentityAdvice)
		}
		return f.createIdentity()
	}
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	if err := json.Unmarshal(b, &f.state); err != nil || !trust.ValidID(f.state.ID) {
		return fmt.Errorf("data folder %s: node.json is damaged; %s", f.Root, lostIdentityAdvice)
	}
	b, _, err = f.readFile("node.key")
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	block, _ := pem.Decode(b)
	if block == nil || len(block.Bytes) != ed25519.SeedSize {
		return fmt.Errorf("data folder %s: node.key is damaged; %s", f.Root, lostIdentityAdvice)
	}
	f.Key = ed25519.NewKeyFromSeed(block.Bytes)
	return nil
}

// checkMounted returns an error if the empty directory lies on a disk that is not mounted.
func (f *Dir) checkMounted() error {
	if point := missingMountFor(f.Root); point != "" {
		return fmt.Errorf("data folder %s: it is empty, and nothing is mounted at %s, which /etc/fstab names: mount the disk, or choose another folder with --data", f.Root, point)
	}
	return nil
}

// checkMetadataMounted returns an error if a member's metadata is missing because its disk is not mounted. A repair
// would write below the mount point, and the disk would later bring back an outdated log and vote.
func (f *Dir) checkMetadataMounted(findMissingMount func(dir string) string) error {
	dir := f.Path(CatalogDir)
	if !f.CurrentState().IsMember() || !metadata.IsMissing(dir) {
		return nil
	}
	if point := findMissingMount(dir); point != "" {
		return fmt.Errorf("data folder %s: its metadata is missing, and nothing is mounted at %s, which /etc/fstab names: mount the disk",
			f.Root, point)
	}
	return nil
}

func (f *Dir) createIdentity() error {
	if err := f.checkMounted(); err != nil {
		return err
	}
	if err := f.createKey(); err != nil {
		return err
	}
	return f.save(State{ID: trust.NewID()})
}

// createKey generates the node's private key, and replaces node.key.
func (f *Dir) createKey() error {
	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed)
	f.Key = ed25519.NewKeyFromSeed(seed)
	b := pem.EncodeToMemory(&pem.Block{Type: "FLOTILLA NODE SEED", Bytes: seed})
	if err := durable.WriteWithCopy(f.Path("node.key"), b); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	return nil
}

// CurrentState returns a copy of the content of node.json. It does not wait for a save, so that a node with a
// stalled disk still answers.
func (f *Dir) CurrentState() State {
	f.stateMu.Lock()
	defer f.stateMu.Unlock()
	return f.state
}

// SaveMembership records that this node belongs to c or, if founding is set, is creating it.
func (f *Dir) SaveMembership(c metadata.Cluster, founding bool) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.saveIfChanged(State{ID: f.state.ID, Cluster: c.ID, Epoch: c.Epoch, Founding: founding, HasHeldBlobs: f.state.HasHeldBlobs})
}

// SaveDisplacedMeshID records the ID of the mesh in which this node was a member before it created a new
// mesh. An empty ID clears the record, for when the operator keeps the new mesh.
func (f *Dir) SaveDisplacedMeshID(mesh string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := f.state
	next.Displaced = mesh
	return f.saveIfChanged(next)
}

// SaveOutdatedBy records that the named node has a later history of the mesh than this directory. An empty name clears
// the record.
func (f *Dir) SaveOutdatedBy(name string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := f.state
	next.OutdatedBy = name
	return f.saveIfChanged(next)
}

// SaveHeldBlobs sets State.HasHeldBlobs.
func (f *Dir) SaveHeldBlobs() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next := f.state
	next.HasHeldBlobs = true
	return f.saveIfChanged(next)
}

// IdentityAge returns the time since the node's identity was generated.
func (f *Dir) IdentityAge() (time.Duration, error) {
	info, err := os.Stat(f.Path("node.key"))
	if err != nil {
		return 0, err
	}
	return time.Since(info.ModTime()), nil
}

// IsShadowed reports whether the path now leads to a different directory than the locked one, for
// example because a disk was mounted over it.
func (f *Dir) IsShadowed() bool {
	ours, err := f.lock.Stat()
	if err != nil {
		return false
	}
	there, err := os.Stat(f.Path("lock"))
	return errors.Is(err, fs.ErrNotExist) || (err == nil && !os.SameFile(ours, there))
}

// SavePendingRejoin records that this node must rejoin its mesh in another epoch, without using the metadata
// described by found.
func (f *Dir) SavePendingRejoin(found metadata.Recovered, isLossAccepted bool) error {
	return f.savePendingRejoin(found.Cluster, State{LastChange: FindLastChange(found), MustKeepChanges: !isLossAccepted})
}

// savePendingRejoin stores the conditions in next for rejoining the mesh c.
func (f *Dir) savePendingRejoin(c metadata.Cluster, next State) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	next.ID = f.state.ID
	next.Returning = c.ID
	next.After = c.Epoch
	return f.saveIfChanged(next)
}

// PromiseFounder durably records that this node allows the node id to create the mesh. It returns false if it
// has already allowed another node to, or if this node belongs to a mesh.
func (f *Dir) PromiseFounder(id string) (bool, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.state.MeshID() != "" || (f.state.Promised != "" && f.state.Promised != id) {
		return false, nil
	}
	return true, f.saveIfChanged(State{ID: f.state.ID, Promised: id})
}

// saveIfChanged saves next unless it equals the current state. The caller holds f.mu.
func (f *Dir) saveIfChanged(next State) error {
	if f.state == next {
		return nil
	}
	return f.save(next)
}

// save writes next to disk before making it the current state, so that whatever this node tells its
// peers still holds after a crash.
func (f *Dir) save(next State) error {
	b, err := json.MarshalIndent(next, "", "  ")
	if err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	if err := durable.WriteWithCopy(f.Path("node.json"), append(b, '\n')); err != nil {
		return fmt.Errorf("data folder: %w", err)
	}
	f.stateMu.Lock()
	defer f.stateMu.Unlock()
	f.state = next
	return nil
}

// HasBeenReadOnly reports whether the directory is read-only now, or was found read-only at any time since it
// was opened. After such an interruption, only a restart can tell what the disk has stored.
func (f *Dir) HasBeenReadOnly() bool {
	if !f.wasReadOnly.Load() && f.RefusesWrites() {
		f.wasReadOnly.Store(true)
	}
	return f.wasReadOnly.Load()
}

// RefusesWrites reports whether the file system is read-only now. It tests that by opening the lock file for
// writing, which writes nothing, because the mount flags do not show that ext4 has stopped writing after an
// error.
func (f *Dir) RefusesWrites() bool {
	file, err := os.OpenFile(f.Path("lock"), os.O_WRONLY, 0)
	if err == nil {
		_ = file.Close()
	}
	return errors.Is(err, syscall.EROFS)
}

// limitedFile marks a directory that has had a size limit since its first start.
const limitedFile = "limited"

// ChooseCapacity returns the size limit of the blob store. An explicit capacity always applies. volumeSize
// applies only to a directory that has had a limit since its first start, which a marker file records. The
// Helm chart sets volumeSize by default, and any other directory may already hold more than that, because its
// volume was enlarged or does not enforce its size.
func (f *Dir) ChooseCapacity(capacity, volumeSize int64) (int64, error) {
	if _, _, err := f.readFile(limitedFile); err == nil {
		return cmp.Or(capacity, volumeSize), nil
	}
	if limit := cmp.Or(capacity, volumeSize); limit > 0 && f.CurrentState().MeshID() == "" {
		return limit, durable.WriteWithCopy(f.Path(limitedFile), nil)
	}
	return capacity, nil
}

// IsUsed reports whether a node has run in dir.
func IsUsed(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "node.json"))
	return err == nil || metadata.Exists(filepath.Join(dir, CatalogDir))
}

// Inspect returns the state in dir, and the error with which its content would stop a start. It locks and
// creates nothing.
func Inspect(dir string, isManaged bool) (State, error) {
	f := &Dir{Root: dir}
	if !IsUsed(dir) {
		return State{}, f.checkMounted()
	}
	if err := f.loadIdentity(); err != nil {
		return f.state, err
	}
	isSelfRepairing := isManaged || f.state.MayRenewIdentity
	if err := f.checkMetadataMounted(missingMountFor); err != nil || isSelfRepairing {
		return f.state, err
	}
	return f.state, f.checkStillMember()
}
