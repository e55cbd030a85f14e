package admin

import (
	"strings"
	"time"

	"github.com/opencontainers/go-digest"
)

// Bucket is the section "bucket" of the configuration document. Nodes take their key from their AWS_* variables.
type Bucket struct {
	URL      string `json:"url" yaml:"url"` // s3://BUCKET/FOLDER
	Endpoint string `json:"endpoint,omitempty" yaml:"endpoint,omitempty"`
	Region   string `json:"region,omitempty" yaml:"region,omitempty"`
	URLStyle string `json:"urlStyle,omitempty" yaml:"urlStyle,omitempty"` // "auto", "path" or "virtual"
	// InstanceRole lets a node without a key get one from the metadata service of its instance or container.
	InstanceRole bool `json:"instanceRole,omitempty" yaml:"instanceRole,omitempty"`
	// Zones are those whose disks need not keep saved blobs. nil stands for the mesh's only zone, and an empty list for none.
	Zones []string `json:"zones" yaml:"zones"`
	// OutlastsZones is the operator's statement that the bucket survives the loss of any one of Zones.
	OutlastsZones bool `json:"outlastsZones,omitempty" yaml:"outlastsZones,omitempty"`
}

// DescribeZones names the zones whose disks the bucket relieves.
func (b Bucket) DescribeZones() string {
	text := strings.Join(b.Zones, ", ")
	switch {
	case len(b.Zones) == 0:
		return "none; the disks keep all copies"
	case b.OutlastsZones:
		return text + "; the bucket is declared to survive the failure of any one of them"
	}
	return text
}

// BucketStatus is the response of GET /bucket. Its URL is "" if the mesh has no bucket.
type BucketStatus struct {
	Bucket
	BucketUsage
	BucketSaveResult
	Mesh   string        `json:"mesh"` // ID of this mesh
	Faults []BucketFault `json:"faults,omitempty"`
	Silent []string      `json:"silent,omitempty"` // names of the members that did not say whether they can read the bucket
	// FeatureLevel is that of the mesh. It tells a saver which fields it may send.
	FeatureLevel uint32 `json:"featureLevel,omitempty"`
	// IsSaveDue means that a save is needed before its usual time. In the response to a poll, it leaves out the two
	// reasons below, for which a saver backs off.
	IsSaveDue bool `json:"saveDue,omitempty"`
	// HasUncheckedLoss means that an object was lost, and no save has looked for all others since.
	HasUncheckedLoss bool `json:"uncheckedLoss,omitempty"`
	// HasUncheckedExpiry means that a node has seen an announced expiry which no save has confirmed.
	HasUncheckedExpiry bool `json:"uncheckedExpiry,omitempty"`
	// IsUnsavedSinceFailover means that the mesh was recovered, and has not saved since. The saver of the old side may
	// still prune, so no saved blob counts as a copy.
	IsUnsavedSinceFailover bool `json:"unsavedSinceFailover,omitempty"`
	// Rules has the result of the last check of the lifecycle rules.
	Rules BucketRules `json:"lifecycleRules,omitzero"`
	// PruningHeld says why nothing may be deleted from the bucket, or is "".
	PruningHeld string `json:"pruningHeld,omitempty"`
	// Problems has a sentence for everything that needs the operator.
	Problems []string `json:"problems,omitempty"`
}

// BucketRulesState says whether lifecycle rules threaten the blobs' objects.
type BucketRulesState string

// Only harmful rules keep the disks from relying on the bucket.
const (
	BucketRulesAbsent   BucketRulesState = "absent"
	BucketRulesHarmless BucketRulesState = "harmless"
	BucketRulesHarmful  BucketRulesState = "harmful"
	BucketRulesUnknown  BucketRulesState = "unknown"
)

// BucketRules is the verdict on a bucket's lifecycle rules. The zero value means that they are unknown.
type BucketRules struct {
	State  BucketRulesState `json:"state"`
	Reason string           `json:"reason,omitempty"` // why they are unknown, and what to do
}

// IsUnknown reports whether the rules could not be checked.
func (r BucketRules) IsUnknown() bool { return r.State == "" || r.State == BucketRulesUnknown }

// Describe returns a phrase that begins with the state.
func (r BucketRules) Describe() string {
	switch {
	case r.State == BucketRulesAbsent:
		return "no rules"
	case r.State == BucketRulesHarmless:
		return "checked: no rule deletes or archives the blobs"
	case r.State == BucketRulesHarmful:
		return "checked: a rule deletes or archives the blobs"
	case r.State == "":
		return "unknown: no save has checked the rules"
	case r.Reason == "":
		return "unknown: the rules could not be checked"
	}
	return "unknown: the rules could not be checked: " + r.Reason
}

// BucketSaverState is the parameter "saver" of GET /bucket, with which a saver says that it is running.
type BucketSaverState string

// Pushes wait for room only while a saver is ready.
const (
	BucketSaverReady   BucketSaverState = "ready"
	BucketSaverFailing BucketSaverState = "failing"
)

// IsFailing reports whether some member cannot rely on the bucket. s may be nil.
func (s *BucketStatus) IsFailing() bool { return s != nil && len(s.Faults) > 0 }

// BucketUsage counts the blobs that the mesh must keep.
type BucketUsage struct {
	SavedBlobs   int64 `json:"savedBlobs"`
	SavedBytes   int64 `json:"savedBytes"`
	OnlyBytes    int64 `json:"onlyBytes"` // the part of SavedBytes that has no home on a disk
	UnsavedBlobs int64 `json:"unsavedBlobs"`
	UnsavedBytes int64 `json:"unsavedBytes"`
	// LostBlobs counts the blobs that no disk has, and that do not count as saved. A save looks for their objects.
	LostBlobs int64 `json:"lostBlobs,omitempty"`
	// ReplaceableBlobs counts the saved blobs whose objects have faults, and which a disk has.
	ReplaceableBlobs int64 `json:"replaceableBlobs,omitempty"`
}

// DescribeUsage returns a phrase with the sizes. It does not say that the disks have the rest, because they may still be fetching it.
func (u BucketUsage) DescribeUsage() string {
	text := FormatSize(u.SavedBytes) + " saved, " + FormatSize(u.UnsavedBytes) + " not saved yet"
	if u.OnlyBytes > 0 {
		text += "; " + FormatSize(u.OnlyBytes) + " exist only in the bucket, and would be lost with it"
	}
	return text
}

// BucketSaveResult is what the mesh remembers of its saves.
type BucketSaveResult struct {
	SavedAt  time.Time `json:"savedAt,omitzero"` // when the last complete save began
	PrunedAt time.Time `json:"prunedAt,omitzero"`
	// IntervalSeconds is how often the last saver meant to save.
	IntervalSeconds int64 `json:"intervalSeconds,omitempty"`
	// UnknownSnapshots counts the bucket's snapshots that this mesh has not made.
	UnknownSnapshots int `json:"unknownSnapshots,omitempty"`
	// Failure is the error of the last save, or "".
	Failure string `json:"failure,omitempty"`
}

// BucketLifecycle is what a saver has found out about rules that delete or archive the blobs' objects.
type BucketLifecycle struct {
	AreRulesKnown bool   `json:"rulesKnown,omitempty"` // the saver could read the bucket's rules
	Rule          string `json:"rule,omitempty"`       // the name of one that covers blobs
	IsAnnounced   bool   `json:"announced,omitempty"`  // the server has announced the expiry of an object

	// Rules is the verdict on the rules alone.
	Rules BucketRules `json:"rules,omitzero"`
}

// BucketFault is a reason why some members cannot rely on the bucket.
type BucketFault struct {
	Members []string `json:"members"` // names
	Reason  string   `json:"reason"`
}

// MaxBucketBlobs limits the blobs in one request or response about the bucket.
const MaxBucketBlobs = 1000

// BucketBlob is a blob that the mesh counts as saved.
type BucketBlob struct {
	Digest digest.Digest `json:"digest"`
	Size   int64         `json:"size"` // -1 if it is not known
	// Fault says why its object cannot be read, or is "". IsReplaceable means that a disk then has the blob.
	Fault         string `json:"fault,omitempty"`
	IsReplaceable bool   `json:"replaceable,omitempty"`
}

// BucketBlobList is the response of GET /bucket/blobs, in the order of the digests.
type BucketBlobList struct {
	Blobs []BucketBlob `json:"blobs"`
	More  bool         `json:"more"`
}

// BucketSaveStart is the request of POST /bucket/saves. Its sender holds the lock of the bucket's directory.
type BucketSaveStart struct {
	URL       string   `json:"url"`
	Snapshot  string   `json:"snapshot"`  // the name that the new snapshot will have
	Snapshots []string `json:"snapshots"` // the names of all that the directory has
	// AdoptSnapshots makes all of them the mesh's own, which pruning may delete.
	AdoptSnapshots  bool  `json:"adoptSnapshots,omitempty"`
	IntervalSeconds int64 `json:"intervalSeconds"`

	// Endpoint is that of the section which the saver has read.
	Endpoint *string `json:"endpoint,omitempty"`
	// IsSingle leaves the interval of a saver that keeps running as it is.
	IsSingle bool `json:"single,omitempty"`
	// IsExclusive stands in for the directory's lock, which a full bucket refuses: no other save begins until this one
	// ends, or has sent no step for BucketExclusionTTL.
	IsExclusive bool `json:"exclusive,omitempty"`
}

// BucketExclusionTTL is how long an exclusive save keeps others out after its last step.
const BucketExclusionTTL = time.Minute

// BucketSave is the response of POST /bucket/saves.
type BucketSave struct {
	ID          string    `json:"id"`
	BeganAt     time.Time `json:"beganAt"`
	PrunedAt    time.Time `json:"prunedAt,omitzero"`
	PruningHeld string    `json:"pruningHeld,omitempty"` // as in BucketStatus
	// LifecycleRule is the BucketLifecycle.Rule that the mesh has recorded.
	LifecycleRule string `json:"lifecycleRule,omitempty"`
	// HarmlessRules are those of BucketSaveStep that the mesh has recorded, one on each line, so that a BucketSave stays comparable.
	HarmlessRules string `json:"harmlessRules,omitempty"`
}

// BucketSaveStep is the request of PUT /bucket/saves.
type BucketSaveStep struct {
	ID string `json:"id"`
	// Suspects are saved blobs whose objects seem to be missing or unreadable. The node examines them itself.
	Suspects []digest.Digest `json:"suspects,omitempty"`
	// Verified are blobs of the committed snapshot whose objects were read back.
	Verified []digest.Digest `json:"verified,omitempty"`
	End      *BucketSaveEnd  `json:"end,omitempty"`

	// Unreadable has the error of each object that could not be read to its end. Such a step needs no ID.
	Unreadable map[digest.Digest]string `json:"unreadable,omitempty"`
	Lifecycle  *BucketLifecycle         `json:"lifecycle,omitempty"`
	// HarmlessRules goes with Lifecycle. It names the rules that expire only noncurrent versions of the blobs, which Ceph
	// announces as the expiry of current ones.
	HarmlessRules []string `json:"harmlessRules,omitempty"`
}

// BucketSaveEnd says how a save went.
type BucketSaveEnd struct {
	SavedAt  time.Time `json:"savedAt,omitzero"` // BucketSave.BeganAt, if the snapshot is complete
	IsPruned bool      `json:"pruned,omitempty"`
	Failure  string    `json:"failure,omitempty"`
	// HasMarkedUnlinked means that the objects which only manifests reference have marks too.
	HasMarkedUnlinked bool `json:"markedUnlinked,omitempty"`
}

// BackupTakeOverEntry is a BucketTakeOver. It comes before the metadata in an archive whose blobs stay in their bucket.
const BackupTakeOverEntry = "take-over.json"

// BucketTakeOver makes a restore adopt the bucket that holds the backup. The bucket's marker must already name the mesh.
type BucketTakeOver struct {
	Bucket  Bucket          `json:"bucket"`
	SavedAt time.Time       `json:"savedAt"`
	Missing []digest.Digest `json:"missing,omitempty"` // blobs of the backup that the bucket lacks
	// Unlinked are the objects that only manifests reference, and Unreadable is as in BucketSaveStep.
	Unlinked   []digest.Digest          `json:"unlinked,omitempty"`
	Unreadable map[digest.Digest]string `json:"unreadable,omitempty"`
}
