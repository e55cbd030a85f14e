package autoapply

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/lock"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/textfile"
)

const (
	// applyTimeout limits one attempt. Each password of a document takes a bcrypt computation.
	applyTimeout = 5 * time.Minute
	syncTimeout  = 10 * time.Second
	// pollsPerComparison is the least number of poll intervals between two comparisons of an unchanged
	// file with the mesh, and between two attempts to apply a file that the mesh has refused.
	pollsPerComparison = 5
	// restFactor limits these repetitions to a twentieth of the time, with at most maxRestPolls poll
	// intervals between two of them.
	restFactor   = 20
	maxRestPolls = 150
)

// Config holds the dependencies of an Applier.
type Config struct {
	Path      string // the document
	StatePath string // file in the data directory for the last version that this node has seen
	// IsNewNode says that the node has not finished creating or joining a mesh. Only such a node waits
	// for the document, so that a member serves after a restart whatever its file holds.
	IsNewNode bool
	// CreatesMesh says that the node is certain to create a mesh, which needs a valid file. A node that
	// joins one must not depend on its file, because it may be the replacement that the mesh waits for.
	CreatesMesh bool
	// Document returns the mesh's configuration. Check validates a document without a mesh.
	Document func() settings.Document
	Check    func(document []byte) error
	// Seal and Unseal encrypt and decrypt with the mesh's secret; see trust.Trust.
	Seal   func(use, text string) ([]byte, error)
	Unseal func(use string, sealed []byte) (text string, isCurrentKey bool, err error)
	Actor  string // account to which the changes are attributed
	// Audit returns the context for a commit, and a function to call with its changes afterwards.
	Audit        func(context.Context) (_ context.Context, onApplied func(changes string))
	PollInterval time.Duration
	Log          *slog.Logger
}

// Applier keeps applying one file. Its methods are safe for concurrent use. A nil Applier stands for a
// node without a file, and does nothing.
type Applier struct {
	cfg       Config
	isWaiting atomic.Bool // clients are refused
	status    atomic.Pointer[Status]

	mu          lock.Mutex // guards the fields below, and serializes the attempts
	polled      []byte     // the document at the last poll
	document    []byte     // the last document that stayed the same for two polls
	seen        seenVersion
	lastError   string    // what report has logged last
	compared    string    // meshConfigFingerprint at the last successful attempt with document
	nextAttempt time.Time // when document is compared or tried again
}

// Status holds the warnings of an Applier. An empty field means that all is well.
type Status struct {
	Failure    string // the file cannot be read or applied
	Difference string // the file is already applied, but the mesh has other settings
}

// New returns an Applier, or nil if cfg has no Path. It fails for an invalid file only if cfg.CreatesMesh.
func New(cfg Config) (*Applier, error) {
	if cfg.Path == "" {
		return nil, nil
	}
	a := &Applier{cfg: cfg, seen: loadSeenVersion(cfg.StatePath)}
	if cfg.IsNewNode { // the record may be about another mesh
		a.seen.Superseded = fingerprint{}
	}
	a.status.Store(new(Status))
	a.isWaiting.Store(cfg.IsNewNode)
	var err error
	if a.polled, err = Load(cfg.Path, cfg.Check); err != nil && cfg.CreatesMesh {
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

// readDocument reads the configuration file. It reopens path on every call, and so follows the symbolic links
// that Kubernetes swaps.
func readDocument(path string) ([]byte, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // reading a pipe would block
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	return settings.LoadFile(path)
}

var initialComment = regexp.MustCompile(`(?i)\A(\s*(#|---|%).*\n)*\s*(--- +)?#+\s*apply\s*:\s*only +to +a +new +mesh\.?\n`)

// isInitial reports whether a leading comment limits the document to the creation of a mesh.
func isInitial(document []byte) bool { return initialComment.MatchString(textfile.YAML(document)) }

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
	if err := a.awaitStableDocument(ctx); err != nil {
		return err
	}
	if err := a.reconcile(ctx, true); err != nil && !errors.Is(err, errPartial) {
		return fmt.Errorf("%s: %w", a.cfg.Path, err)
	}
	a.isWaiting.Store(false)
	return nil
}

// awaitStableDocument rereads the file until two consecutive reads match, and returns its validation error.
// The file may have been corrected while the node waited for the other initial nodes.
func (a *Applier) awaitStableDocument(ctx context.Context) (err error) {
	for {
		a.document, err = Load(a.cfg.Path, a.cfg.Check)
		if bytes.Equal(a.document, a.polled) {
			return err
		}
		a.polled = a.document
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(a.cfg.PollInterval):
		}
	}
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
		a.poll(ctx)
		select {
		case <-ctx.Done():
		case <-time.After(a.cfg.PollInterval):
		}
	}
}

// poll reads the file, and calls reconcile if the file has changed or an attempt is due.
func (a *Applier) poll(ctx context.Context) {
	a.mu.Lock()
	defer a.mu.Unlock()
	// Even an invalid file ends a new node's wait, so its replica must first have the mesh's accounts.
	if a.isWaiting.Load() && a.syncReplica(ctx) != nil {
		return
	}
	document, err := readDocument(a.cfg.Path)
	// The beginning of a file that is still being written may be a valid document with fewer entries.
	isStable := bytes.Equal(document, a.polled)
	a.polled = document
	if !isStable {
		return
	}
	if err != nil {
		a.document = nil
		a.publishResult(err)
		return
	}
	if !bytes.Equal(document, a.document) {
		a.document = document
		a.compared = ""
		a.nextAttempt = time.Time{}
	}
	if time.Now().Before(a.nextAttempt) {
		return
	}
	began := time.Now()
	if mesh := a.meshConfigFingerprint(); mesh == "" || mesh != a.compared {
		if err = a.cfg.Check(document); err == nil {
			err = a.reconcile(ctx, false)
		}
		a.compared = mesh
		if err != nil {
			a.compared = ""
		}
		if ctx.Err() == nil {
			a.publishResult(err)
		}
	}
	// While the mesh is unavailable, an attempt ends before it hashes a password. With a full disk it does not.
	if isUrgent := errors.Is(err, oci.ErrUnavailable) && (!errors.Is(err, errNotCompared) || a.isWaiting.Load()); !isUrgent {
		a.nextAttempt = time.Now().Add(a.nextAttemptDelay(time.Since(began), err))
	}
}

// nextAttemptDelay returns the pause after an attempt, which grows with the time that the attempt took. A
// partly applied document is retried after the shortest pause, even if hashing passwords was slow, because
// pushes are confirmed in only one zone until the deferred zone survival setting applies.
func (a *Applier) nextAttemptDelay(took time.Duration, err error) time.Duration {
	least := pollsPerComparison * a.cfg.PollInterval
	if errors.Is(err, errPartial) {
		return least
	}
	return min(max(restFactor*took, least), maxRestPolls*a.cfg.PollInterval)
}

func (a *Applier) syncReplica(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return a.cfg.Document().Store.Sync(ctx)
}

// meshConfigFingerprint returns a string that changes whenever the configuration or the history in this
// node's replica changes, or "" if they cannot be read. It combines the entity tag, which misses a new
// password, with the store's version, which misses changes to deferredField.
func (a *Applier) meshConfigFingerprint() string {
	d := a.cfg.Document()
	version := d.Store.Version()
	_, etag, err := d.Export()
	if err != nil {
		return ""
	}
	return fmt.Sprint(etag, version)
}

// publishResult updates the status with the result of an attempt. Any result but a temporary error also lets
// a node that has joined an existing mesh serve clients, even if the document was rejected: an upgrade may
// need that node before the mesh can accept the document.
func (a *Applier) publishResult(err error) {
	if !IsTemporary(err) {
		a.isWaiting.Store(false)
	}
	status := a.Status()
	text := ""
	switch {
	case err == nil, errors.Is(err, errNotCompared):
		status.Failure = ""
	case errors.Is(err, errPartial): // the reason names only zones and members, as the status does anyway
		status.Failure = "--apply " + a.cfg.Path + ": " + oneLine(err)
	default:
		status = Status{Failure: "the file of --apply is not applied, and the mesh keeps its configuration: " + a.redactError(err)}
		text = oneLine(err)
		if text != a.lastError {
			a.cfg.Log.Warn("could not apply the configuration file", "file", a.cfg.Path, "error", text)
		}
	}
	a.lastError = text
	a.status.Store(&status)
}

var linePattern = regexp.MustCompile(`\bline [0-9]{1,6}\b`)

// redactError returns a description of err that is safe to show to every account. The full text may name
// accounts and private repositories, or quote a misplaced secret.
func (a *Applier) redactError(err error) string {
	if notOpened, ok := errors.AsType[*fs.PathError](err); ok && notOpened.Path == a.cfg.Path {
		return notOpened.Error()
	}
	place := a.cfg.Path + ":"
	if IsTemporary(err) {
		place += " the mesh is read-only now;"
	} else if line := linePattern.FindString(err.Error()); line != "" {
		place += " " + line + ":"
	}
	return place + " see the node's log for the reason"
}

func oneLine(err error) string { return strings.ReplaceAll(err.Error(), "\n", "; ") }

var (
	errPartial     = errors.New(`applied without its section "` + deferredField + `", which follows as soon as the mesh accepts it`)
	errNotCompared = errors.New("the file is already applied, but could not be compared with the mesh")
)

// reconcile applies a.document if the version history shows that it is due. Otherwise it reports how the
// document differs from the mesh's configuration.
func (a *Applier) reconcile(ctx context.Context, isNewMesh bool) error {
	ctx, cancel := context.WithTimeout(ctx, applyTimeout)
	defer cancel()
	d := a.cfg.Document()
	notSynced := a.syncReplica(ctx)
	h, err := a.loadHistory(d.Store)
	if err != nil {
		return err
	}
	version := h.versionOf(a.document)
	// After a restore, the mesh may not know that it has replaced this file.
	isForgotten := !slices.Contains(h.Versions, version) && a.seen.Superseded.matches(a.document)
	isDue := !isForgotten && h.shouldApply(version, a.seen)
	// The history cannot hold back an initial document, because a restore or a new secret can replace the history.
	if isInitial(a.document) && !isNewMesh {
		isDue = h.isCurrent(version) && h.IsPartial
	}
	switch {
	case notSynced != nil && isDue:
		return oci.ErrUnavailable.Because("the mesh is read-only now").Wrap(notSynced)
	case notSynced != nil:
		return errors.Join(errNotCompared, oci.ErrUnavailable)
	case !isDue:
		a.isWaiting.Store(false) // the replica is current, and has a document
		a.rememberVersion(h, version, !isForgotten && version != a.seen.Version)
		return a.reportConfigDrift(ctx, d, h.isCurrent(version))
	case h.isCurrent(version):
		return a.applyDeferredSection(ctx, d, h, version)
	}
	refusal := a.commit(ctx, d, h.withCurrent(version, false), true)
	if !isDeferrable(refusal) {
		return refusal
	}
	if err := a.commit(ctx, selectSections(d, false), h.withCurrent(version, true), true); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", errPartial, refusal)
}

// applyDeferredSection applies the section that was left out when this version was partly applied. The other
// sections are only compared, because commands may have changed them since, for example to revoke a password.
func (a *Applier) applyDeferredSection(ctx context.Context, d settings.Document, h history, version string) error {
	a.rememberVersion(h, version, version != a.seen.Version)
	refusal := a.commit(ctx, selectSections(d, true), h.withCurrent(version, false), false)
	if refusal != nil && !isDeferrable(refusal) {
		return refusal
	}
	if err := a.reportConfigDrift(ctx, selectSections(d, false), true); refusal == nil {
		return err
	}
	return fmt.Errorf("%w: %w", errPartial, refusal)
}

// commit applies a.document, and stores next in the same transaction. isNew says that the document
// thereby becomes the mesh's current version.
func (a *Applier) commit(ctx context.Context, d settings.Document, next history, isNew bool) error {
	ctx, onApplied := a.cfg.Audit(ctx)
	// IfMatch stays empty: the revision line of an exported file is outdated once the file is applied.
	changes, result, err := withHistory(d, next).Apply(ctx, a.document, settings.ApplyOptions{Actor: a.cfg.Actor, IsUnattended: true})
	if err != nil {
		return err
	}
	a.cfg.Log.Info("applied the configuration file", "file", a.cfg.Path, "changes", strings.TrimSpace(changes))
	for _, warning := range result.Warnings {
		a.cfg.Log.Warn(warning, "file", a.cfg.Path)
	}
	onApplied(changes)
	a.rememberVersion(next, next.versionOf(a.document), isNew)
	a.status.Store(new(Status))
	return nil
}

// rememberVersion saves whether the mesh has replaced this node's file with another version. It saves version
// itself only if isNew is set, which means that the file has changed or was applied. An unchanged file that
// happens to match the mesh after a rollback must not count as having kept up with the mesh.
func (a *Applier) rememberVersion(h history, version string, isNew bool) {
	seen := a.seen
	if isNew {
		seen = seenVersion{Version: version}
	}
	if h.isCurrent(version) {
		seen.Superseded = fingerprint{}
		if isNew {
			seen.Sequence = h.Sequence
		}
	} else if seen.Superseded == (fingerprint{}) {
		seen.Superseded = newFingerprint(a.document, rand.Text())
	}
	if seen == a.seen {
		return
	}
	a.seen = seen
	if err := seen.save(a.cfg.StatePath); err != nil {
		a.cfg.Log.Warn("could not store the version of the configuration file; after a restart, this node may ignore a rollback", "error", err)
	}
}

// reportConfigDrift compares the file with the mesh's configuration in a dry run, and sets Status.Difference.
// The individual changes go only to the log, because every account may read the status.
func (a *Applier) reportConfigDrift(ctx context.Context, d settings.Document, isCurrent bool) error {
	if isInitial(a.document) { // commands are meant to change what it declares
		a.status.Store(&Status{Failure: a.Status().Failure})
		return nil
	}
	changes, _, err := d.Apply(ctx, a.document, settings.ApplyOptions{Actor: a.cfg.Actor, DryRun: true, IsUnattended: true})
	if IsTemporary(err) {
		return errors.Join(errNotCompared, err)
	}
	if err != nil {
		changes = "the mesh would refuse the file: " + oneLine(err)
	}
	status := Status{Failure: a.Status().Failure}
	switch {
	case changes == "":
	case isCurrent:
		status.Difference = fmt.Sprintf("the configuration has drifted from %s, and the file's next change will revert that: put the changes into the file, or undo them with flotilla apply -f FILE", a.cfg.Path)
	default:
		status.Difference = fmt.Sprintf("%s is ignored, because another node has applied a later version: update the file; to apply it anyway, add a comment as its first line", a.cfg.Path)
	}
	if a.status.Swap(&status).Difference != status.Difference && status.Difference != "" {
		a.cfg.Log.Warn(status.Difference, "changes", strings.TrimSpace(changes))
	}
	return nil
}
