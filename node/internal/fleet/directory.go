package fleet

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/auth"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/internal/backoff"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/metadata"
)

// The key of a record is one of these prefixes and a name.
const (
	sitePrefix    = "site/"    // siteRecord
	tokenPrefix   = "token/"   // tokenRecord; not a setting, because it changes together with the sites that use it
	summaryPrefix = "summary/" // observation
	sentPrefix    = "sent/"    // sentLists
	runPrefix     = "run/"     // empty; its revision is sitelist.Run.Index
	// A removed site has a tombstone while a reusable token covers its name. Without it, the site would
	// undo its revocation by enrolling again.
	tombstonePrefix = "removed/"
)

// siteRecord is the stored form of a site.
type siteRecord struct {
	admin.SiteProfile
	TokenHash    string    `json:"tokenHash"`             // of the token that enrols or enrolled the site
	TokenExpires time.Time `json:"tokenExpires,omitzero"` // of a token for this site alone
	TokenName    string    `json:"tokenName,omitempty"`   // of a reusable token
	TokenBy      string    `json:"by,omitempty"`          // who made the token; empty if unknown
	SecretHash   string    `json:"secretHash,omitempty"`  // empty until the site has enrolled
	MeshID       string    `json:"meshID,omitempty"`
	Enrolled     time.Time `json:"enrolled,omitzero"`
	// Claimed is when another machine was refused this name, and Claimant is the hash of its secret.
	Claimed  time.Time `json:"claimed,omitzero"`
	Claimant string    `json:"claimant,omitempty"`
	// NamedAt is the centreID under which the name was new. It is empty if an earlier machine may have had images.
	NamedAt string `json:"namedAt,omitempty"`
}

// site is one revision of a site's record. It is immutable.
type site struct {
	siteRecord
	name     string
	revision uint64
	allow    []oci.Pattern
	replaced chan struct{} // closed when the record is changed or removed
	lists    *listHistory  // shared by all revisions
}

func (s *site) isEnrolled() bool { return s.SecretHash != "" }

// generation tells the machines that had this name apart.
func (s *site) generation() string { return s.SecretHash[:min(len(s.SecretHash), 8)] }

func (s *site) isSelectedBy(selector admin.SiteSelector) bool {
	return oci.MatchTag(selector.Site, s.name) &&
		!slices.ContainsFunc(selector.Labels, func(label string) bool { return !slices.Contains(s.Labels, label) })
}

func parseRights(texts []string) (patterns []oci.Pattern) {
	for _, text := range texts {
		pattern, _ := oci.ParsePattern(text) // the zero value matches nothing
		patterns = append(patterns, pattern)
	}
	return patterns
}

func (s *site) mayPull(repo string) bool {
	name := oci.Components(repo)
	return slices.ContainsFunc(s.allow, func(p oci.Pattern) bool { return p.Match(name) })
}

// tokenRecord is the stored form of a reusable token.
type tokenRecord struct {
	admin.SiteToken
	Hash     string `json:"hash"`
	By       string `json:"by,omitempty"` // who made it; empty if unknown
	revision uint64
}

// records are the decoded records of this node's replica.
type records struct {
	sites       map[string]*site
	siteByToken map[string]string // name by the hash of a token for one site
	tokens      map[string]tokenRecord
	tombstones  map[string]bool
	summaries   map[string]*observation // immutable values
	sent        map[string]sentLists
	lineage     sitelist.Lineage // immutable
}

// selectSites returns the selected sites in no order.
func (r *records) selectSites(selector admin.SiteSelector) (selected []*site) {
	for _, s := range r.sites {
		if s.isSelectedBy(selector) {
			selected = append(selected, s)
		}
	}
	return selected
}

// findSummary returns the stored summary, or an empty one if there is none for the site's machine. It is immutable.
func (r *records) findSummary(s *site) *observation {
	if summary := r.summaries[s.name]; summary != nil && summary.Generation == s.generation() {
		return summary
	}
	return &observation{}
}

// summaryOf returns a copy of the result of findSummary.
func (r *records) summaryOf(s *site) observation { return *r.findSummary(s) }

// directory keeps the records in memory. Each read first loads the records that have changed, so a
// revocation is in force as soon as the replica has applied it.
type directory struct {
	catalog Catalog
	log     *slog.Logger

	changes, loadedChanges atomic.Uint64 // equal while records is current

	changedMu   sync.Mutex
	changedKeys map[string]bool // nil if all records must be loaded

	mu      sync.RWMutex
	records records
}

func newDirectory() *directory {
	d := &directory{records: records{
		sites: map[string]*site{}, siteByToken: map[string]string{}, tokens: map[string]tokenRecord{},
		tombstones: map[string]bool{}, summaries: map[string]*observation{}, sent: map[string]sentLists{},
	}}
	d.changes.Store(1)
	return d
}

// markChanged notes that the records with these keys have changed, or all if keys is nil. It reports
// whether a site's own record may be among them.
func (d *directory) markChanged(keys []string) (hasSites bool) {
	d.changedMu.Lock()
	defer d.changedMu.Unlock()
	if keys == nil || len(d.changedKeys) > 2*maxSites {
		d.changedKeys = nil
	}
	if d.changedKeys != nil {
		for _, key := range keys {
			if !strings.HasPrefix(key, metadata.UnlistedSitePrefix) { // logbooks stay on the disk
				d.changedKeys[key] = true
			}
		}
	}
	d.changes.Add(1)
	return keys == nil || slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(key, sitePrefix) })
}

// read calls fn with the current records. fn must not block, change them or call the directory.
func (d *directory) read(fn func(*records)) error {
	if !d.isCurrent() {
		if err := d.loadChanged(); err != nil {
			return err
		}
	}
	d.mu.RLock()
	defer d.mu.RUnlock()
	fn(&d.records)
	return nil
}

func (d *directory) isCurrent() bool { return d.loadedChanges.Load() == d.changes.Load() }

func (d *directory) loadChanged() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.isCurrent() { // a reader that was ahead in the queue has loaded them
		return nil
	}
	d.changedMu.Lock()
	changed := d.changedKeys
	changes := d.changes.Load()
	d.changedKeys = map[string]bool{}
	d.changedMu.Unlock()

	var keys []string // nil reads all
	if changed != nil {
		keys = slices.AppendSeq([]string{}, maps.Keys(changed))
	} else {
		changed = d.records.listKeys()
	}
	stored, err := d.catalog.SiteRecords(keys)
	if err != nil {
		d.markChanged(nil)
		return err
	}
	for _, record := range stored {
		delete(changed, record.Key)
		if err := d.records.put(record); err != nil {
			d.log.Error("this version cannot read a record about sites; it grants nothing", "key", record.Key, "error", err)
		}
	}
	for key := range changed {
		d.records.delete(key)
	}
	d.loadedChanges.Store(changes)
	return nil
}

func (r *records) listKeys() map[string]bool {
	keys := map[string]bool{}
	for name := range r.sites {
		keys[sitePrefix+name] = true
	}
	for name := range r.tokens {
		keys[tokenPrefix+name] = true
	}
	for name := range r.tombstones {
		keys[tombstonePrefix+name] = true
	}
	for name := range r.summaries {
		keys[summaryPrefix+name] = true
	}
	for name := range r.sent {
		keys[sentPrefix+name] = true
	}
	for _, run := range r.lineage {
		keys[runPrefix+run.ID] = true
	}
	return keys
}

// put decodes a stored record and adds it to r. A record that cannot be decoded is kept with empty content,
// so that it can still be removed.
func (r *records) put(record metadata.Setting) (err error) {
	kind, name, _ := strings.Cut(record.Key, "/")
	switch kind + "/" {
	case sitePrefix:
		s := &site{name: name, revision: record.Revision, replaced: make(chan struct{}), lists: new(listHistory)}
		if old := r.sites[name]; old != nil {
			s.lists = old.lists
		}
		s.lists.keep(r.sent[name].Hashes)
		s.siteRecord, err = decode[siteRecord](record.Value)
		s.allow = parseRights(s.Allow)
		r.delete(record.Key)
		r.sites[name] = s
		if s.TokenName == "" {
			r.siteByToken[s.TokenHash] = name
		}
	case tokenPrefix:
		var token tokenRecord
		token, err = decode[tokenRecord](record.Value)
		token.Name = name
		token.revision = record.Revision
		r.tokens[name] = token
	case runPrefix:
		r.setRun(name, record.Revision)
	case tombstonePrefix:
		r.tombstones[name] = true
	case summaryPrefix:
		var summary observation
		summary, err = decode[observation](record.Value)
		r.summaries[name] = &summary
	case sentPrefix:
		var sent sentLists
		sent, err = decode[sentLists](record.Value)
		sent.revision = record.Revision
		r.sent[name] = sent
		if r.sites[name] != nil {
			r.sites[name].lists.keep(sent.Hashes)
		}
	}
	return err
}

func (r *records) delete(key string) {
	kind, name, _ := strings.Cut(key, "/")
	switch kind + "/" {
	case sitePrefix:
		if old := r.sites[name]; old != nil {
			close(old.replaced)
			delete(r.siteByToken, old.TokenHash)
			delete(r.sites, name)
		}
	case tokenPrefix:
		delete(r.tokens, name)
	case runPrefix:
		r.setRun(name, 0)
	case tombstonePrefix:
		delete(r.tombstones, name)
	case summaryPrefix:
		delete(r.summaries, name)
	case sentPrefix:
		delete(r.sent, name)
	}
}

func decode[T any](encoded []byte) (T, error) {
	var value, zero T
	if err := json.Unmarshal(encoded, &value); err != nil {
		return zero, err
	}
	return value, nil
}

// putRecord returns the change that stores value, provided that the record still has the revision.
func putRecord(key string, value any, revision uint64) metadata.SiteChange {
	encoded, _ := json.Marshal(value) // records have only plain fields, and their times are within the years that JSON allows
	return metadata.SiteChange{Change: metadata.Change{Key: key, Value: encoded, If: &revision}}
}

func deleteRecord(key string) metadata.SiteChange {
	return metadata.SiteChange{Change: metadata.Change{Key: key}}
}

// updateSiteRecords calls stage to plan changes from the current records, and commits them in one log entry.
// If another request changes one of the same records first, it calls stage again.
func (c *Centre) updateSiteRecords(ctx context.Context, actor string, stage func(*records) ([]metadata.SiteChange, error)) (everywhere bool, err error) {
	const maxAttempts = 20
	for attempt := range maxAttempts {
		if err := c.cfg.Catalog.Sync(ctx); err != nil {
			return false, err
		}
		var changes []metadata.SiteChange
		var stageErr error
		if err := c.directory.read(func(r *records) { changes, stageErr = stage(r) }); err != nil {
			return false, err
		}
		if stageErr != nil || len(changes) == 0 {
			return true, stageErr
		}
		if everywhere, err = c.cfg.Catalog.ChangeSites(ctx, actor, changes...); !errors.Is(err, oci.ErrConflict) {
			return everywhere, err
		}
		backoff.Sleep(ctx, rand.N(time.Duration(attempt+1)*10*time.Millisecond)) // nodes that enrol with one token take turns
	}
	return false, oci.ErrUnavailable.Because("other requests keep changing the same sites; try again")
}

// findSite returns the current record of a site, or nil.
func (c *Centre) findSite(name string) (s *site, err error) {
	err = c.directory.read(func(r *records) { s = r.sites[name] })
	return s, err
}

// LookupSite is auth.Config.LookupSite.
func (c *Centre) LookupSite(name string) (auth.Site, bool, error) {
	s, err := c.findSite(name)
	if s == nil || !s.isEnrolled() {
		return auth.Site{}, false, err
	}
	return auth.Site{SecretHash: s.SecretHash, Allow: s.allow}, true, nil
}

// WatchSite implements api.SiteServer. For an unknown site the channel is closed already.
func (c *Centre) WatchSite(name string) <-chan struct{} {
	if s, _ := c.findSite(name); s != nil {
		return s.replaced
	}
	closed := make(chan struct{})
	close(closed)
	return closed
}

// CountSites returns the number of sites in this node's replica, or 0 if it cannot be read.
func (c *Centre) CountSites() (n int) {
	_ = c.directory.read(func(r *records) { n = len(r.sites) })
	return n
}
