package logbook

import (
	"context"
	"time"

	"github.com/flotilla-registry/flotilla/metadata"
)

// The site's own book is a site record, because a setting would make all nodes parse their settings again.
const (
	ownKey     = metadata.UnlistedSitePrefix + "own-logbook"
	undatedKey = metadata.UnlistedSitePrefix + "own-logbook-undated" // see writer.undated
)

// A site stores its book after the delay of the most urgent change, so that an idle one rarely writes to its flash disk.
const (
	switchSaveDelay  = 10 * time.Second
	trafficSaveDelay = time.Minute // after minSavedTraffic bytes
	podSaveDelay     = 10 * time.Minute
	idleSaveDelay    = time.Hour

	minSavedTraffic = 256 << 10
)

// Store has the site records of a mesh; metadata.Catalog implements it.
type Store interface {
	SiteRecords(keys []string) ([]metadata.Setting, error)
	ChangeSites(ctx context.Context, actor string, changes ...metadata.SiteChange) (everywhere bool, err error)
}

// readRecord returns a record of this node's replica. Its Revision is 0 if there is none.
func readRecord(store Store, key string) (metadata.Setting, error) {
	records, err := store.SiteRecords([]string{key})
	if len(records) == 0 {
		return metadata.Setting{Key: key}, err
	}
	return records[0], err
}

// replaceRecord returns the change that gives a record a value, unless another has come first. nil deletes it.
func replaceRecord(old metadata.Setting, value []byte) metadata.SiteChange {
	return metadata.SiteChange{Change: metadata.Change{Key: old.Key, Value: value, If: &old.Revision}}
}

// readOwnRecord returns one of a site's own books. One that cannot be decoded begins anew.
func readOwnRecord(store Store, key string) (Book, metadata.Setting, error) {
	record, err := readRecord(store, key)
	book, _ := Decode(record.Value)
	return book, record, err
}

// ReadOwn returns the stored book of the site itself, with the entries whose times the centre has confirmed.
func ReadOwn(store Store) (Book, error) {
	book, _, err := readOwnRecord(store, ownKey)
	return book, err
}

// ReadOwnWithUndated is ReadOwn for an inventory, which may be all that leaves a site whose centre never answers.
func ReadOwnWithUndated(store Store) (Book, error) {
	book, err := ReadOwn(store)
	if err != nil {
		return Book{}, err
	}
	undated, _, err := readOwnRecord(store, undatedKey)

	// A centre that knew the mark of an undated series would not ask for all of its corrected times.
	undated.Series = nil
	return book.Merge(undated.clip(Interval{book.Served.findEnd(), maxTime})).Fold(), err
}

// Keeper records a site's book. One node of the site has one. Two may overlap for a moment, so a Keeper holds only its
// new entries, and merges them into whatever is stored. It is not safe for concurrent use.
type Keeper struct {
	store  Store
	writer writer

	saveDue      time.Duration // as Look.Uptime
	savedAt      time.Duration
	unsavedBytes int64
}

// NewKeeper returns a Keeper that continues the stored book.
func NewKeeper(store Store) (*Keeper, error) {
	undated, _, err := readOwnRecord(store, undatedKey)
	return &Keeper{store: store, writer: writer{earlierUndated: undated}, saveDue: switchSaveDelay}, err
}

// Add records a look, and reports whether Save is due. Look.Uptime counts from NewKeeper.
func (k *Keeper) Add(look Look) (isSaveDue bool) {
	before := k.writer.last
	k.writer.add(look)
	k.unsavedBytes += look.Metered.sum() + look.Unmetered.sum()

	switch {
	case !look.Served.equals(before.Served), look.Clock != before.Clock:
		k.saveDue = min(k.saveDue, look.Uptime+switchSaveDelay)
	case k.unsavedBytes >= minSavedTraffic:
		k.saveDue = min(k.saveDue, k.savedAt+trafficSaveDelay)
	}
	if !look.Ran.equals(before.Ran) {
		k.saveDue = min(k.saveDue, look.Uptime+podSaveDelay)
	}
	return look.Uptime >= k.saveDue
}

// Mark names the last entry, which may not be stored yet.
func (k *Keeper) Mark() string { return formatMark(k.writer.series.ID, k.writer.series.Until) }

// Save stores all entries up to the last look. After a failure it keeps them, and is due again soon.
func (k *Keeper) Save(ctx context.Context) error {
	w := &k.writer
	w.enterViews()
	k.savedAt = w.last.Uptime
	k.saveDue = k.savedAt + trafficSaveDelay

	book, bookRecord, err := readOwnRecord(k.store, ownKey)
	if err != nil {
		return err
	}
	undatedRecord, err := readRecord(k.store, undatedKey)
	if err != nil {
		return err
	}

	var undated []byte
	if w.last.Clock == UnconfirmedClock {
		undated = w.earlierUndated.Merge(w.undated).Fold().Encode()
	}
	book = book.Merge(w.dated).Fold()
	ctx = metadata.WithAutomatic(ctx)
	_, err = k.store.ChangeSites(ctx, "", replaceRecord(bookRecord, book.Encode()), replaceRecord(undatedRecord, undated))
	if err != nil {
		return err
	}

	w.forgetStored()
	k.unsavedBytes = 0
	k.saveDue = k.savedAt + idleSaveDelay
	return nil
}
