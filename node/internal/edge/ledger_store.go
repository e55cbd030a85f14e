package edge

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/internal/stablegzip"
)

// The ledger is compressed, and stored in several settings that change in one transaction. So it is
// replicated and backed up with the tags that it describes, and can be written when no blob fits.
const (
	ledgerPartBytes = 180 << 10 // in base64, just under the size of a setting
	maxLedgerParts  = 16        // just under the size of one transaction
	maxLedgerBytes  = 64 << 20  // before compression
)

func ledgerTable() settings.Table[[]byte] {
	return settings.Table[[]byte]{Prefix: "edge-ledger/", Noun: "parts of the site list", Max: maxLedgerParts}
}

// LedgerStore reads and writes the ledger. It implements mirror.SiteList.
type LedgerStore struct {
	store settings.Store
	cache settings.Cache[*ledgerView]

	mu   sync.Mutex
	last *ledgerView // spares decoding when other settings change
}

// ledgerView is a decoded ledger. It is shared, and must not be modified.
type ledgerView struct {
	*ledger
	revision uint64
	repos    map[string]bool
	leaving  []sitelist.Name // listLeaving of the site's own scope
	followed followedContent
}

// NewLedgerStore returns the store of a mesh's ledger.
func NewLedgerStore(store settings.Store) *LedgerStore { return &LedgerStore{store: store} }

// HasTag reports whether a list names the tag, or has set it and still manages it.
func (s *LedgerStore) HasTag(repo, tag string) bool {
	view := s.loadOrLast()
	return view != nil && view.Tags[repo+":"+tag].followsList()
}

// HasRepository reports whether HasTag holds for any tag of repo, or an image that a list has dropped is still there.
func (s *LedgerStore) HasRepository(repo string) bool {
	view := s.loadOrLast()
	return view != nil && (view.repos[repo] || slices.ContainsFunc(view.Dropped, func(d droppedImage) bool { return d.Repo == repo }))
}

// IsPaused reports whether the last list of the site's centre pauses it.
func (s *LedgerStore) IsPaused() (bool, error) {
	view, err := s.load()
	return err == nil && view.Scopes[""] != nil && view.Scopes[""].List.Settings.IsPaused(), err
}

// Revision returns the log entry that last changed the ledger, or 0 if none is known.
func (s *LedgerStore) Revision() uint64 {
	if view := s.loadOrLast(); view != nil {
		return view.revision
	}
	return 0
}

func (s *LedgerStore) loadOrLast() *ledgerView {
	if view, err := s.load(); err == nil {
		return view
	}
	return s.cache.Last()
}

// load returns the ledger in this node's replica.
func (s *LedgerStore) load() (*ledgerView, error) {
	return s.cache.Get(s.store.Version, func() (*ledgerView, error) {
		rows, err := ledgerTable().Rows(s.store)
		if err != nil {
			return nil, err
		}
		view := &ledgerView{repos: map[string]bool{}}
		if len(rows) > 0 {
			view.revision = rows[0].Revision // every write changes all parts
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.last != nil && s.last.revision == view.revision {
			return s.last, nil
		}
		if view.ledger, _, err = decodeLedger(rows); err != nil {
			return nil, err
		}
		for key := range view.Tags {
			view.repos[parseName(key).Repo] = true
		}
		view.followed = indexFollowed(view.ledger)
		view.leaving = view.listLeaving("")
		s.last = view
		return view, nil
	})
}

// loadCopy returns the current ledger, which the caller may modify.
func (s *LedgerStore) loadCopy(ctx context.Context) (*ledger, error) {
	if err := s.store.Sync(ctx); err != nil {
		return nil, err
	}
	return s.loadLocalCopy()
}

// loadLocalCopy is loadCopy for the ledger in this node's replica.
func (s *LedgerStore) loadLocalCopy() (*ledger, error) {
	rows, err := ledgerTable().Rows(s.store)
	if err != nil {
		return nil, err
	}
	l, _, err := decodeLedger(rows)
	return l, err
}

// update applies change to the current ledger, and stores the result if it differs. change may be
// called repeatedly.
func (s *LedgerStore) update(ctx context.Context, change func(*ledger) error) error {
	return updateLedger(ctx, s.store, change)
}

// updateCaughtUp is update for a caller whose own Sync or commit has brought this replica far enough for what change reads.
// If the ledger itself has changed since, the write conflicts and is repeated.
func (s *LedgerStore) updateCaughtUp(ctx context.Context, change func(*ledger) error) error {
	return updateLedger(ctx, &caughtUpStore{Store: s.store}, change)
}

// caughtUpStore omits the first Sync. It serves one call of settings.Update.
type caughtUpStore struct {
	settings.Store
	isRetry bool
}

// Sync implements settings.Store.
func (s *caughtUpStore) Sync(ctx context.Context) error {
	if s.isRetry {
		return s.Store.Sync(ctx)
	}
	s.isRetry = true
	return nil
}

func updateLedger(ctx context.Context, store settings.Store, change func(*ledger) error) error {
	_, err := settings.Update(ctx, store, "", func(p *settings.Plan) error {
		rows, err := ledgerTable().Rows(p)
		if err != nil {
			return err
		}
		l, before, err := decodeLedger(rows)
		if err != nil {
			return err
		}
		if err := change(l); err != nil {
			return err
		}
		l.compactDropped()
		after, err := json.Marshal(l)
		if err != nil || bytes.Equal(before, after) {
			return err
		}
		return stageOrTrimLedger(p, l, after, len(rows))
	})
	return err
}

var errLedgerTooLarge = errors.New("the ledger is too large")

// stageOrTrimLedger stages text, the encoding of l. If that is too large, it omits the ready versions, which a
// pass can establish again by asking the centre for the attachments.
func stageOrTrimLedger(p *settings.Plan, l *ledger, text []byte, oldParts int) error {
	if err := stageLedger(p, text, oldParts); !errors.Is(err, errLedgerTooLarge) {
		return err
	}
	for _, t := range l.Tags {
		t.Ready = version{}
	}
	text, err := json.Marshal(l)
	if err != nil {
		return err
	}
	if err := stageLedger(p, text, oldParts); !errors.Is(err, errLedgerTooLarge) {
		return err
	}
	return oci.ErrDenied.Because("this site has too many desired tags to store: pin fewer tags")
}

// stageLedger compresses text and adds it to p in parts, replacing the stored parts, of which there are
// oldParts.
func stageLedger(p *settings.Plan, text []byte, oldParts int) error {
	var packed bytes.Buffer
	w := stablegzip.NewWriter(&packed) // the limit below must be the same in every build
	_, _ = w.Write(text)               // a bytes.Buffer does not fail
	_ = w.Close()
	parts := slices.Collect(slices.Chunk(packed.Bytes(), ledgerPartBytes))
	if len(parts) > maxLedgerParts || len(text) > maxLedgerBytes {
		return errLedgerTooLarge
	}
	for i := range max(len(parts), oldParts) {
		var err error
		if id := fmt.Sprintf("%02d", i); i < len(parts) {
			err = ledgerTable().Put(p, id, parts[i])
		} else {
			err = ledgerTable().Delete(p, id)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// decodeLedger returns the ledger that is stored in rows, and its JSON encoding. Without rows, the ledger is
// empty.
func decodeLedger(rows []settings.Row[[]byte]) (l *ledger, text []byte, err error) {
	l = &ledger{Scopes: map[string]*scope{}, Tags: map[string]*ownedTag{}}
	if len(rows) == 0 {
		text, err = json.Marshal(l)
		return l, text, err
	}
	var packed bytes.Buffer
	for _, row := range rows {
		packed.Write(row.Value)
	}
	r, err := gzip.NewReader(&packed)
	if err == nil {
		text, err = io.ReadAll(io.LimitReader(r, maxLedgerBytes))
	}
	if err == nil {
		err = json.Unmarshal(text, l)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("read the stored site list: %w", err)
	}
	return l, text, nil
}
