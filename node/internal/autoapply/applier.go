package autoapply

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/oci"
	"github.com/flotilla-registry/flotilla/api/settings"
)

const (
	// applyTimeout limits one attempt. Each password of a document takes a bcrypt computation.
	applyTimeout = 5 * time.Minute
	syncTimeout  = 10 * time.Second
	// pollsPerComparison is the least number of poll intervals between two comparisons of an unchanged
	// file with the mesh, and between two attempts to apply a file that the mesh has refused.
	pollsPerComparison = 5
	// restFactor limits these repetitions to a twentieth of the time.
	restFactor = 20
)

// Config holds the dependencies of an Applier.
type Config struct {
	Path      string // the document
	StatePath string // file in the data directory for the last version that this node has seen
	// IsNewNode says that the node has not finished creating or joining a mesh. Only such a node waits
	// for the document, so that a member serves after a restart whatever its file holds.
	IsNewNode bool
	// Document returns the mesh's configuration. Check validates a document without a mesh.
	Document func() settings.Document
	Check    func(document []byte) error
	// Seal and Unseal encrypt and decrypt with the mesh's secret; see trust.Trust.
	Seal         func(use, text string) ([]byte, error)
	Unseal       func(use string, sealed []byte) (text string, isCurrentKey bool, err error)
	Actor        string               // account to which the changes are attributed
	OnApplied    func(changes string) // called after a commit that has changed the configuration
	PollInterval time.Duration
	Log          *slog.Logger
}

// Applier keeps applying one file. Its methods are safe for concurrent use. A nil Applier stands for a
// node without a file, and does nothing.
type Applier struct {
	cfg       Config
	isWaiting atomic.Bool // clients are refused
	status    atomic.Pointer[Status]

	mu          sync.Mutex // guards the fields below, and serializes the attempts
	polled      []byte     // the document at the last poll
	document    []byte     // the last document that stayed the same for two polls
	seen        seenVersion
	hasResealed bool
	compared    string    // describeMesh at the last successful attempt with document
	nextAttempt time.Time // when document is compared or tried again
}

// Status holds the warnings of an Applier. An empty field means that all is well.
type Status struct {
	Failure    string // the file cannot be read or applied
	Difference string // the file needs no applying, but the mesh has other settings
}

// New returns an Applier, or nil if cfg has no Path. It fails only for a new node with an invalid file.
func New(cfg Config) (*Applier, error) {
	if cfg.Path == "" {
		return nil, nil
	}
	a := &Applier{cfg: cfg, seen: loadSeenVersion(cfg.StatePath)}
	a.status.Store(new(Status))
	a.isWaiting.Store(cfg.IsNewNode)
	var err error
	if a.polled, err = Load(cfg.Path, cfg.Check); err != nil && cfg.IsNewNode {
		return nil, err
	}
	return a, nil
}

// Load returns the document at path with its secrets, if check accepts it.
func Load(path string, check func(document []byte) error) ([]byte, error) {
	document, err := readDocument(path)
	if err != nil {
		return nil, err
	}
	if err := check(document); err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return document, nil
}

// readDocument opens the path anew each time, and so follows the symbolic links that Kubernetes swaps.
func readDocument(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // reading a pipe would block
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	return settings.LoadFile(path)
}

// CheckOpen returns ErrUnavailable while a new node must refuse clients and other new nodes.
func (a *Applier) CheckOpen() error {
	if a == nil || !a.isWaiting.Load() {
		return nil
	}
	return oci.ErrUnavailable.Because("this new node has not applied its configuration file yet")
}

// Status returns the result of the last attempt.
func (a *Applier) Status() Status {
	if a == nil {
		return Status{}
	}
	return *a.status.Load()
}

// Warnings returns Status.Difference as lines for the node's status.
func (a *Applier) Warnings() []string {
	if line := a.Status().Difference; line != "" {
		return []string{line}
	}
	return nil
}

// ApplyToNewMesh applies the document in a mesh that this node has just created. The node admits no
// member before, so no replica is ever current without the document. See IsTemporary for the error.
func (a *Applier) ApplyToNewMesh(ctx context.Context) error {
	if a == nil {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.document = a.polled
	if err := a.reconcile(ctx, false, true); err != nil && !errors.Is(err, errPartial) {
		return fmt.Errorf("%s: %w", a.cfg.Path, err)
	}
	a.isWaiting.Store(false)
	return nil
}

// IsTemporary reports whether err says nothing about the document, as when the mesh has no leader.
func IsTemporary(err error) bool {
	return errors.Is(err, oci.ErrUnavailable) || errors.Is(err, oci.ErrDiskFull) ||
		errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// Run polls the file until ctx ends. A new node begins when joined is closed.
func (a *Applier) Run(ctx context.Context, joined <-chan struct{}) {
	if a == nil {
		return
	}
	if a.cfg.IsNewNode {
		select {
		case <-joined:
		case <-ctx.Done():
		}
	}
	for ctx.Err() == nil {
		a.poll(ctx, false)
		select {
		case <-ctx.Done():
		case <-time.After(a.cfg.PollInterval):
		}
	}
}

// Reload reads the file at once. If it is the mesh's current version, Reload applies it again, and so
// undoes changes by commands. It never brings back a version that another node has replaced, because
// log rotation reloads every node.
func (a *Applier) Reload(ctx context.Context) {
	if a != nil && a.CheckOpen() == nil {
		a.poll(ctx, true)
	}
}

// poll reads the file, and calls reconcile if the file has changed or an attempt is due.
func (a *Applier) poll(ctx context.Context, isReload bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	document, err := readDocument(a.cfg.Path)
	// The beginning of a file that is still being written may be a valid document with fewer entries.
	isStable := bytes.Equal(document, a.polled)
	if a.polled = document; !isStable && !isReload {
		return
	}
	if err != nil {
		a.document = nil
		a.report(err)
		return
	}
	if isReload || !bytes.Equal(document, a.document) {
		a.document, a.compared, a.nextAttempt = document, "", time.Time{}
	}
	if time.Now().Before(a.nextAttempt) {
		return
	}
	began := time.Now()
	if mesh := a.describeMesh(); mesh == "" || mesh != a.compared {
		if err = a.cfg.Check(document); err == nil {
			err = a.reconcile(ctx, isReload, false)
		}
		if a.compared = mesh; err != nil {
			a.compared = ""
			err = fmt.Errorf("%s: %w", a.cfg.Path, err)
		}
		if ctx.Err() == nil {
			a.report(err)
		}
	}
	if isUrgent := IsTemporary(err) && (!errors.Is(err, errNotCompared) || a.isWaiting.Load()); !isUrgent {
		a.nextAttempt = time.Now().Add(max(pollsPerComparison*a.cfg.PollInterval, min(restFactor*time.Since(began), applyTimeout)))
	}
}

// describeMesh returns a text that changes with the configuration and the history in this node's
// replica, or "" if they cannot be read.
func (a *Applier) describeMesh() string {
	d := a.cfg.Document()
	_, etag, err := d.Export()
	rows, notListed := historyTable().Rows(d.Store)
	if err != nil || notListed != nil || len(rows) == 0 {
		return ""
	}
	return fmt.Sprint(etag, rows[0].Revision)
}

// report publishes the result of an attempt. A node that has joined an existing mesh refuses clients
// only until the mesh has answered, because an upgrade may need that node before the mesh can accept
// the document.
func (a *Applier) report(err error) {
	if !IsTemporary(err) {
		a.isWaiting.Store(false)
	}
	status := a.Status()
	switch {
	case errors.Is(err, errNotCompared):
		status.Failure = ""
	case errors.Is(err, errPartial):
		status = Status{Failure: "--apply " + oneLine(err)}
	case err != nil:
		status = Status{Failure: "the file of --apply is not applied, and the mesh keeps its configuration: " + oneLine(err)}
	default:
		status.Failure = ""
	}
	a.status.Store(&status)
}

func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

var (
	errPartial     = errors.New(`applied without its section "` + deferredField + `", which follows as soon as the mesh accepts it`)
	errNotCompared = errors.New("the file needs no applying, but could not be compared with the mesh")
)

// reconcile applies a.document if the history says so, and otherwise compares it with the mesh.
func (a *Applier) reconcile(ctx context.Context, isReload, isNewMesh bool) error {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	d := a.cfg.Document()
	syncCtx, cancelSync := context.WithTimeout(ctx, syncTimeout)
	notSynced := d.Store.Sync(syncCtx)
	cancelSync()
	h, err := a.loadHistory(d.Store)
	if err != nil {
		return err
	}
	version := h.versionOf(a.document)
	isDue := h.shouldApply(version, a.seen) || isReload && h.isCurrent(version)
	switch {
	case notSynced != nil && isDue:
		return oci.ErrUnavailable.Because("the mesh cannot take changes now").Wrap(notSynced)
	case notSynced != nil:
		return errors.Join(errNotCompared, oci.ErrUnavailable)
	case !isDue:
		a.isWaiting.Store(false) // the replica is current, and has a document
		a.rememberVersion(h, version, version != a.seen.Version)
		a.resealOnce(ctx, d, h)
		return a.compare(ctx, d, h.isCurrent(version))
	}
	refusal := a.commit(ctx, d, h.withCurrent(version, false))
	if refusal == nil || IsTemporary(refusal) || !isNewMesh && !h.IsPartial {
		return refusal
	}
	if !h.isCurrent(version) || isReload {
		if err := a.commit(ctx, d, h.withCurrent(version, true)); err != nil {
			return err
		}
	} else {
		a.rememberVersion(h, version, version != a.seen.Version)
	}
	return fmt.Errorf("%w: %w", errPartial, refusal)
}

// commit applies a.document, and stores next in the same transaction.
func (a *Applier) commit(ctx context.Context, d settings.Document, next history) (err error) {
	if next.needsResealing {
		if next.SealedKey, err = a.cfg.Seal(keyPurpose, next.key); err != nil {
			return err
		}
	}
	// IfMatch stays empty: the revision line of an exported file is outdated once the file is applied.
	changes, result, err := withHistory(d, next).Apply(ctx, a.document, settings.ApplyOptions{Actor: a.cfg.Actor})
	if err != nil {
		return err
	}
	a.cfg.Log.Info("applied the configuration file", "file", a.cfg.Path, "changes", strings.TrimSpace(changes))
	for _, warning := range result.Warnings {
		a.cfg.Log.Warn(warning, "file", a.cfg.Path)
	}
	if changes != "" {
		a.cfg.OnApplied(changes)
	}
	a.rememberVersion(next, next.versionOf(a.document), true)
	a.status.Store(new(Status))
	return nil
}

// rememberVersion records that this node's file has the version, if isNew says that it has changed or
// was applied. A file that only happens to match after a rollback has not followed the mesh.
func (a *Applier) rememberVersion(h history, version string, isNew bool) {
	seen := seenVersion{Version: version}
	if h.isCurrent(version) {
		seen.Sequence = h.Sequence
	}
	if !isNew || seen == a.seen {
		return
	}
	a.seen = seen
	if err := seen.save(a.cfg.StatePath); err != nil {
		a.cfg.Log.Warn("could not store the version of the configuration file; after a restart, this node may ignore a rollback", "error", err)
	}
}

// resealOnce encrypts the history's key with the mesh's new secret. It does so once in each run,
// because during a change of the secret the nodes disagree on which one is new.
func (a *Applier) resealOnce(ctx context.Context, d settings.Document, h history) {
	var err error
	if h.needsResealing && !a.hasResealed {
		if h.SealedKey, err = a.cfg.Seal(keyPurpose, h.key); err == nil {
			_, err = settings.Update(ctx, d.Store, a.cfg.Actor, func(p *settings.Plan) error { return stageHistory(p, h) })
		}
	}
	a.hasResealed = a.hasResealed || err == nil
}

// compare sets Status.Difference by a dry run. The changes go only to the log, because every account
// may read the status.
func (a *Applier) compare(ctx context.Context, d settings.Document, isCurrent bool) error {
	changes, _, err := d.Apply(ctx, a.document, settings.ApplyOptions{Actor: a.cfg.Actor, DryRun: true})
	if IsTemporary(err) {
		return errors.Join(errNotCompared, err)
	}
	if err != nil {
		changes = "the mesh would refuse the file: " + oneLine(err)
	}
	var status Status
	switch {
	case changes == "":
	case isCurrent:
		status.Difference = fmt.Sprintf("commands have changed what %s declares, and its next change or a reload undoes that: put the changes into the file, or reload the node", a.cfg.Path)
	default:
		status.Difference = fmt.Sprintf("%s is ignored, because another node has applied a later version: update the file; to go back to it, add a comment as its first line", a.cfg.Path)
	}
	if a.status.Swap(&status).Difference != status.Difference && status.Difference != "" {
		a.cfg.Log.Warn(status.Difference, "changes", strings.TrimSpace(changes))
	}
	return nil
}
