package logbook

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The book of a site is in two records. Every write changes the recent one.
const (
	recentPrefix = metadata.UnlistedSitePrefix + "logbook/"       // the second of the last write, and a Book
	olderPrefix  = metadata.UnlistedSitePrefix + "logbook-older/" // a Book

	maxRecentSize = 2 << 10
)

const (
	// defaultInterval leaves an hour for the site's next report, so that the entries come once a day.
	defaultInterval = 23 * time.Hour
	// maxQueuedBytes limits the entries that wait for a write. A site whose entries are refused or lost is asked again.
	maxQueuedBytes = 4 << 20
	// maxBatchBytes keeps a log entry small, because a recall may be the next, and each node caches the last entries.
	maxBatchBytes = 64 << 10
	maxBatchSites = 256
	maxAttempts   = 3
)

// Catalog is the metadata of a centre; metadata.Catalog implements it.
type Catalog interface {
	Store
	SiteRecordKeys(prefix string) ([]string, error)
	Sync(ctx context.Context) error
	Level() uint32
	LogTime() time.Time
	Manifest(ctx context.Context, repo string, ref oci.Reference) (metadata.Manifest, error)
}

// Site is what a centre knows of a site apart from its book.
type Site struct {
	Name string
	// KeepsNoLogbook is set if the site has reported, with a version that has none.
	KeepsNoLogbook bool
	HasLink        bool

	isRemoved bool
}

// Config holds the dependencies of an Archive.
type Config struct {
	Catalog Catalog
	// SelectSites returns the sites that exist and match a valid selector, in any order.
	SelectSites func(admin.SiteSelector) ([]Site, error)
	Log         *slog.Logger
	Interval    time.Duration    // least time between two writes for a site with a link; 0 means about a day
	Now         func() time.Time // nil means time.Now
}

// Archive keeps the books of a centre's sites. It implements api.Logbooks.
type Archive struct {
	cfg Config

	mu sync.Mutex // guards the fields below
	// askAfter has the second before which a site is not asked. It spares most reports a read of the disk.
	askAfter    map[string]int64
	queue       []upload
	queuedBytes int
}

// upload is a valid encoded Book from a site.
type upload struct {
	site    string
	encoded []byte
}

// NewArchive returns an Archive. Its owner calls Flush and Expire from time to time.
func NewArchive(cfg Config) *Archive {
	cfg.Interval = cmp.Or(cfg.Interval, defaultInterval)
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Archive{cfg: cfg, askAfter: map[string]int64{}}
}

// isEnabled is false while the mesh has a member of 0.10.0, which would read all books into memory when it starts.
func (a *Archive) isEnabled() bool { return a.cfg.Catalog.Level() >= metadata.LevelWaiting }

// recentRecord is the decoded record under recentPrefix.
type recentRecord struct {
	stored  metadata.Setting
	written int64 // 0 if there is no record
	book    Book
}

func (a *Archive) readRecent(site string) (r recentRecord, err error) {
	r.stored, err = readRecord(a.cfg.Catalog, recentPrefix+site)
	if err != nil || r.stored.Revision == 0 {
		return r, err
	}

	d := decoder{rest: r.stored.Value}
	r.written = d.readNumber(maxTime)
	if r.book, err = Decode(d.rest); err != nil {
		return r, fmt.Errorf("read the logbook of %s: %w", site, err)
	}
	return r, nil
}

// readWhole returns the book of which recent is the newest part. That must be read first, because a write in between
// moves entries from there.
func (a *Archive) readWhole(site string, recent recentRecord) (Book, metadata.Setting, error) {
	record, err := readRecord(a.cfg.Catalog, olderPrefix+site)
	if err != nil || record.Revision == 0 {
		return recent.book, record, err
	}
	older, err := Decode(record.Value)
	if err != nil {
		return Book{}, record, fmt.Errorf("read the logbook of %s: %w", site, err)
	}
	return older.Merge(recent.book), record, nil
}

func (a *Archive) read(site string) (Book, error) {
	recent, err := a.readRecent(site)
	if err != nil {
		return Book{}, err
	}
	book, _, err := a.readWhole(site, recent)
	return book, err
}

// isWaiting reports whether the second askAfter is yet to come. It is not if the clock was set back since.
func (a *Archive) isWaiting(askAfter int64) bool {
	left := time.Unix(askAfter, 0).Sub(a.cfg.Now())
	return left > 0 && left <= a.cfg.Interval+maxClockError
}

// findDue reports whether the next entries of a site are due, and returns the mark of the stored ones.
func (a *Archive) findDue(site string) (mark string, isDue bool) {
	a.mu.Lock()
	askAfter := a.askAfter[site]
	a.mu.Unlock()
	if a.isWaiting(askAfter) || !a.isEnabled() {
		return "", false
	}

	recent, err := a.readRecent(site)
	if err != nil { // queries report it
		return "", false
	}
	askAfter = time.Unix(recent.written, 0).Add(a.cfg.Interval).Unix()
	if !a.isWaiting(askAfter) {
		return recent.book.Mark(), true
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.askAfter[strings.Clone(site)] = askAfter
	return "", false
}

// WantsEntries implements api.Logbooks.
func (a *Archive) WantsEntries(site, last string) (after string, isWanted bool) {
	if last == "" {
		return "", false
	}
	mark, isDue := a.findDue(site)
	if !isDue || mark == last {
		return "", false
	}
	return mark, true
}

// QueueEntries implements api.Logbooks.
func (a *Archive) QueueEntries(site string, encoded []byte) error {
	if _, err := Decode(encoded); err != nil {
		return oci.ErrUnsupported.Because("%v", err)
	}
	errNotDue := oci.ErrTooManyRequests.Because("the centre takes the logbook of a site only when it asks for it")
	if _, isDue := a.findDue(site); !isDue {
		return errNotDue
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	switch {
	case a.isWaiting(a.askAfter[site]):
		return errNotDue
	case a.queuedBytes+len(encoded) > maxQueuedBytes:
		return oci.ErrTooManyRequests.Because("too many logbooks wait to be stored at this node")
	}
	site = strings.Clone(site)
	a.askAfter[site] = a.cfg.Now().Add(a.cfg.Interval).Unix()
	a.queue = append(a.queue, upload{site, encoded})
	a.queuedBytes += len(encoded)
	return nil
}

// Flush stores the queued entries, for many sites in each log entry.
func (a *Archive) Flush(ctx context.Context) {
	a.mu.Lock()
	queue := a.queue
	a.queue = nil
	a.queuedBytes = 0
	a.mu.Unlock()

	for len(queue) > 0 {
		count, err := a.storeBatch(ctx, queue)
		if err != nil {
			a.cfg.Log.Info("could not store the logbooks of sites; they will be requested again", "error", err)
			break
		}
		queue = queue[count:]
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	for _, lost := range queue {
		delete(a.askAfter, lost.site)
	}
}

// StoreEntries adds the entries of an inventory to the book of a site. It reports false if the mesh cannot take them yet.
func (a *Archive) StoreEntries(ctx context.Context, site string, encoded []byte) (isStored bool, err error) {
	if _, err := Decode(encoded); err != nil {
		return false, oci.ErrUnsupported.Because("%v", err)
	}
	if !a.isEnabled() {
		return false, nil
	}
	_, err = a.storeBatch(ctx, []upload{{site, encoded}})
	return err == nil, err
}

// storeBatch stores the first uploads in one log entry, and returns their number.
func (a *Archive) storeBatch(ctx context.Context, uploads []upload) (count int, err error) {
	for range maxAttempts {
		if err := a.cfg.Catalog.Sync(ctx); err != nil {
			return 0, err
		}

		var changes []metadata.SiteChange
		if changes, count, err = a.planBatch(uploads); err != nil {
			return 0, err
		}
		if _, err = a.cfg.Catalog.ChangeSites(metadata.WithAutomatic(ctx), "", changes...); !errors.Is(err, oci.ErrConflict) {
			break
		}
	}
	return count, err
}

func (a *Archive) planBatch(uploads []upload) (changes []metadata.SiteChange, count int, err error) {
	size := 0
	isPlanned := map[string]bool{}
	for _, u := range uploads {
		if size >= maxBatchBytes || len(isPlanned) == maxBatchSites || isPlanned[u.site] {
			break
		}
		ofSite, err := a.planWrite(u)
		if err != nil {
			return nil, 0, err
		}

		for _, change := range ofSite {
			size += len(change.Value)
		}
		changes = append(changes, ofSite...)
		isPlanned[u.site] = true
	}
	return changes, len(isPlanned), nil
}

func (a *Archive) planWrite(u upload) (changes []metadata.SiteChange, err error) {
	recent, err := a.readRecent(u.site)
	if err != nil {
		return nil, err
	}
	entries, err := Decode(u.encoded)
	if err != nil {
		return nil, err
	}

	// Entries about the future would take the place of the true ones.
	now := a.cfg.Now().Unix()
	recent.book = recent.book.Merge(entries.clip(Interval{0, now + int64(maxClockStep/time.Second)}))
	recent.book.Series = recent.book.Series[max(0, len(recent.book.Series)-1):]

	encoded := recent.book.Fold().Encode()
	if len(encoded) > maxRecentSize {
		whole, older, err := a.readWhole(u.site, recent)
		if err != nil {
			return nil, err
		}
		changes = append(changes, replaceRecord(older, whole.Fold().Encode()))
		encoded = Book{Series: recent.book.Series}.Encode()
	}
	value := append(binary.AppendUvarint(nil, uint64(clampTime(now))), encoded...)
	return append(changes, replaceRecord(recent.stored, value)), nil
}

// Expire deletes the books of removed sites that were last written more than KeptDays ago.
func (a *Archive) Expire(ctx context.Context) {
	if err := a.deleteExpired(ctx); err != nil && ctx.Err() == nil {
		a.cfg.Log.Info("could not delete the expired logbooks of removed sites", "error", err)
	}
}

func (a *Archive) deleteExpired(ctx context.Context) error {
	sites, err := a.listSites(admin.SiteSelector{Site: "*"})
	if err != nil {
		return err
	}

	// Log time does not follow one clock that is far ahead.
	oldestKept := min(a.cfg.Catalog.LogTime().Unix(), a.cfg.Now().Unix()) - KeptDays*secondsPerDay
	for _, site := range sites {
		if !site.isRemoved {
			continue
		}
		recent, err := a.readRecent(site.Name)
		if err != nil || recent.written >= oldestKept { // a later version may be able to read it
			continue
		}

		older := metadata.SiteChange{Change: metadata.Change{Key: olderPrefix + site.Name}}
		if _, err := a.cfg.Catalog.ChangeSites(metadata.WithAutomatic(ctx), "", replaceRecord(recent.stored, nil), older); err != nil {
			return err
		}
	}
	return nil
}
