package api

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/gorilla/mux"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// Members changes the membership of the mesh. Members are identified by node name.
type Members interface {
	// Drain moves the member's blobs to other members, after which it leaves the mesh. With on set
	// to false, it cancels the drain.
	Drain(ctx context.Context, name string, on bool) error
	// Remove deletes the member immediately. Blobs that only this member holds are lost.
	Remove(ctx context.Context, name string) error
}

// Collector controls garbage collection.
type Collector interface {
	// Garbage returns at most n of the links, manifests and blobs that would be collected now, each
	// with the reason.
	Garbage(ctx context.Context, n int) (admin.Garbage, error)
	// Collect starts garbage collection on every reachable node.
	Collect(ctx context.Context) error
	// KeepUntagged sets how long an untagged manifest is kept. Zero means forever.
	KeepUntagged(ctx context.Context, d time.Duration) error
}

// Dropper frees the space of deleted images without the usual grace period.
type Dropper interface {
	// DropUnneeded removes each repository's links to blobs that none of its manifests refer to,
	// including blobs of pushes in progress. Every member then deletes its unreferenced blobs.
	DropUnneeded(ctx context.Context) (admin.Dropped, error)
}

// Tuner changes mesh-wide settings that were chosen when the mesh was created.
type Tuner interface {
	// SetCopies sets how many copies the mesh keeps of each blob.
	SetCopies(ctx context.Context, actor string, n int) error
}

// Archive backs up and restores the whole registry.
type Archive interface {
	// Backup writes a tar archive. It contains the blobs, if blobs is set, followed by the metadata.
	Backup(ctx context.Context, w io.Writer, blobs bool) error
	// Restore loads an archive from Backup into a mesh that has no repositories yet. It returns a
	// summary of the archive for the JSON response.
	Restore(ctx context.Context, r io.Reader) (any, error)
	// BackupBestEffort is like Backup, but continues after a blob that cannot be read, and with
	// allowsStale needs no leader. known has a line "DIGEST SIZE" for each blob to omit, in the order
	// of the digests.
	BackupBestEffort(ctx context.Context, w io.Writer, blobs, allowsStale bool, known io.Reader) error
	// BackupUnconfirmed is like BackupBestEffort, but leaves the time of the last backup to RecordBackup.
	BackupUnconfirmed(ctx context.Context, w io.Writer, blobs, allowsStale bool, known io.Reader) error
	// RecordBackup notes that a current and complete backup was made just now.
	RecordBackup(blobs bool)
	// RestoreBestEffort is like Restore, but accepts an incomplete archive and skips damaged blobs.
	RestoreBestEffort(ctx context.Context, r io.Reader) (any, error)
}

// Checker verifies this node's stored data.
type Checker interface {
	// BeginScrub starts rereading and verifying this node's blobs.
	BeginScrub()
	// StateHash returns the hexadecimal hash of this node's metadata, and the index of the last log
	// entry that it covers. Nodes at the same index must have the same hash.
	StateHash(ctx context.Context) (index uint64, hash string, err error)
}

// Admin holds the operations behind the admin API. They can be called on any node. All are required.
type Admin struct {
	// Check verifies an operator token, and returns the reason if it is invalid.
	Check func(token string) error
	Members
	Collector
	Archive
	Checker
	Pinner
	UpstreamKeeper
	Syncer
	Dropper
	Tuner
	ZoneTuner

	Broken  BrokenImages
	Bundles Bundles
	Switch  UpstreamSwitch
	Site    EdgeSite
	Quotas  Quotas

	Deleter   Deleter
	Undeleter Undeleter
	Retention Retention
	Explainer ImageExplainer
	Webhooks  Webhooks
	Verifier  Verifier
	Blocks    Blocks
	Secrets   Secrets
	Machines  Machines
	Findings  Findings
	Releases  Releases
	Bucket    Bucket
	Failover  Failover

	MirrorEditor  MirrorEditor
	WebhookEditor WebhookEditor

	// Forecast tells what images will take on the links of sites.
	Forecast func(ctx context.Context, query admin.ForecastQuery) (admin.Forecast, error)
	// IsTagOmitted reports whether the registry API leaves a tag out of its tag list.
	IsTagOmitted func(ctx context.Context, repo, tag string) bool
	// WriteDiagnostics writes a tar archive of all nodes for a bug report.
	WriteDiagnostics func(ctx context.Context, w io.Writer, cpuProfile time.Duration) error
	// DescribeNeeds names the signatures and attestations that a tag needs.
	DescribeNeeds func(repo, tag string) ([]string, error)

	// Sections are the sections of the configuration document that follow the access policy. The
	// first must be the upstreams.
	Sections []settings.Section
}

// maxGarbageEntries limits the entries in one response of GET /flotilla/v1/gc.
const maxGarbageEntries = 10_000

func (s *server) drainMember(w http.ResponseWriter, r *http.Request) error {
	return writeAccepted(w, s.Admin.Drain(r.Context(), mux.Vars(r)["member"], true))
}

func (s *server) cancelDrain(w http.ResponseWriter, r *http.Request) error {
	return writeAccepted(w, s.Admin.Drain(r.Context(), mux.Vars(r)["member"], false))
}

func (s *server) removeMember(w http.ResponseWriter, r *http.Request) error {
	return writeAccepted(w, s.Admin.Remove(r.Context(), mux.Vars(r)["member"]))
}

// listGarbage handles GET /flotilla/v1/gc?n=. It lists what garbage collection would delete now.
func (s *server) listGarbage(w http.ResponseWriter, r *http.Request) error {
	n := maxGarbageEntries
	if text := r.URL.Query().Get("n"); text != "" {
		asked, err := strconv.Atoi(text)
		if err != nil || asked < 0 {
			return oci.ErrUnsupported.Because("n must be a number, 0 or more")
		}
		n = min(asked, maxGarbageEntries)
	}
	list, err := s.Admin.Garbage(r.Context(), n)
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, list)
}

// startGarbageCollection handles POST /flotilla/v1/gc. With ?deleted= it also removes unused links
// that are still within their grace period.
func (s *server) startGarbageCollection(w http.ResponseWriter, r *http.Request) error {
	if !isSwitchOn(r, "deleted") {
		return writeAccepted(w, s.Admin.Collect(r.Context()))
	}
	result, err := s.Admin.DropUnneeded(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusAccepted, result)
}

// setUntaggedRetention handles PUT /flotilla/v1/gc/untagged?after=720h. after=0 keeps untagged
// manifests forever.
func (s *server) setUntaggedRetention(w http.ResponseWriter, r *http.Request) error {
	d, err := time.ParseDuration(r.URL.Query().Get("after"))
	if err != nil || d < 0 {
		return oci.ErrUnsupported.Because("after must be a duration such as 720h, or 0")
	}
	return writeAccepted(w, s.Admin.KeepUntagged(r.Context(), d))
}

// setCopyCount handles PUT /flotilla/v1/settings/copies?value=3.
func (s *server) setCopyCount(w http.ResponseWriter, r *http.Request) error {
	n, err := strconv.Atoi(r.URL.Query().Get("value"))
	if err != nil {
		return oci.ErrUnsupported.Because("value must be a number, such as 3")
	}
	return writeAccepted(w, s.Admin.SetCopies(r.Context(), requestStateFrom(r).accountName, n))
}

// startScrub handles POST /flotilla/v1/scrub, which scrubs only this node.
func (s *server) startScrub(w http.ResponseWriter, _ *http.Request) error {
	s.Admin.BeginScrub()
	return writeAccepted(w, nil)
}

// getStateHash handles GET /flotilla/v1/statehash.
func (s *server) getStateHash(w http.ResponseWriter, r *http.Request) error {
	index, hash, err := s.Admin.StateHash(r.Context())
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusOK, admin.StateHash{Index: index, SHA256: hash})
}

// writeAccepted sends 202 for a change that is committed and takes effect in the background. If err
// is not nil, it returns err instead.
func writeAccepted(w http.ResponseWriter, err error) error {
	if err != nil {
		return err
	}
	return writeJSON(w, http.StatusAccepted, struct{}{})
}
