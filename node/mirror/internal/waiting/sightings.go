package waiting

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
)

// MaxSightings limits the tags that wait. Settings of all kinds share 10,000 rows.
const MaxSightings = 2000

// MaxBulkSightings is the number of sightings from which the new tags of syncs and pins get none. The rest is left for
// pulls and for moved tags, which one large sync must not displace.
const MaxBulkSightings = 1500

const (
	sightingPrefix = "upstream-waiting/"
	writeTimeout   = 30 * time.Second
)

// ErrFull means that a tag's wait cannot begin yet.
var ErrFull = errors.New("too many tags are waiting")

// Tag is a tag of a mirrored repository.
type Tag struct {
	Repo string `json:"repo"`
	Name string `json:"tag"`
}

// id returns the key of the tag's row. Names can be longer than a key.
func (t Tag) id() string { return digest.FromString(t.Repo + ":" + t.Name).Encoded() }

// Sighting says since when the upstream has named an image under a tag, without a known interruption.
type Sighting struct {
	Tag
	Digest digest.Digest `json:"digest"`
	Seen   time.Time     `json:"seen"`
	// Since is when the tag began to wait. It is before Seen if Digest has replaced another image that waited.
	Since time.Time `json:"since"`

	// FirstPulled is the image that pulls get while the mesh has not set the tag. It is empty before the first pull.
	FirstPulled digest.Digest `json:"firstPulled,omitempty"`
	IsAdmitted  bool          `json:"admitted,omitempty"` // an administrator has ended the wait of Digest
	IsListed    bool          `json:"listed,omitempty"`   // the tag was in the list for clients before it began to wait
	IsCopy      bool          `json:"copy,omitempty"`     // the first run of a sync has found the tag
}

// Observation is an upstream's answer for a tag that the mesh lacks, or has at another image.
type Observation struct {
	Tag
	Digest digest.Digest
	MinAge time.Duration

	// FirstPulled is the image that pulls get from now on, if the mesh lacks the tag. If empty, the recorded one stays.
	FirstPulled digest.Digest
	IsBulk      bool // a sync or a pin has found a new tag
	IsCopy      bool // see Sighting
}

// Store reads and writes the sightings. It is safe for concurrent use.
type Store struct {
	settings settings.Store
	table    settings.Table[Sighting]
	cache    settings.Cache[[]Sighting]
	ages     ages
}

// NewStore returns a Store that measures ages with readClock.
func NewStore(store settings.Store, readClock ClockReader) *Store {
	s := &Store{settings: store, table: newSightingTable()}
	s.ages.readClock = readClock
	s.ages.origins.MaxEntries = maxOrigins
	return s
}

func newSightingTable() settings.Table[Sighting] {
	return settings.Table[Sighting]{Prefix: sightingPrefix, Noun: "waiting tags", Max: MaxSightings}
}

// ListFrom returns the sightings that a reader has, the oldest first.
func ListFrom(from settings.Reader) ([]Sighting, error) {
	rows, err := newSightingTable().AllRows(from)
	all := make([]Sighting, len(rows))
	for i, row := range rows {
		all[i] = row.Value
	}

	slices.SortFunc(all, func(a, b Sighting) int {
		return cmp.Or(a.Seen.Compare(b.Seen), cmp.Compare(a.Repo, b.Repo), oci.CompareTags(a.Name, b.Name))
	})
	return all, err
}

// List is ListFrom for this node's replica. The caller must not modify the result.
func (s *Store) List() ([]Sighting, error) {
	return s.cache.Get(s.settings.Version, func() ([]Sighting, error) { return ListFrom(s.settings) })
}

// Find returns the sighting of a tag in this node's replica, or the zero Sighting.
func (s *Store) Find(tag Tag) (Sighting, error) {
	return findRow[Sighting](s.settings, sightingPrefix+tag.id())
}

// findRow reads one row without the rest of its table. It returns the zero value if there is none.
func findRow[T any](from settings.Reader, key string) (value T, _ error) {
	rows, err := settings.Table[T]{Prefix: key, Noun: "record of waiting tags"}.AllRows(from)
	if err != nil || len(rows) == 0 {
		return value, err
	}
	return rows[0].Value, nil
}

// Observe records an upstream's answer, unless the tag's sighting says the same, and returns that sighting. Another
// image than the recorded one starts a new wait. At the limit of sightings, it returns ErrFull.
func (s *Store) Observe(ctx context.Context, o Observation) (Sighting, error) {
	known, err := s.Find(o.Tag)
	if err != nil || (known.Digest == o.Digest && cmp.Or(o.FirstPulled, known.FirstPulled) == known.FirstPulled) {
		return known, err
	}
	if known.Digest != o.Digest {
		s.restartAge(known) // the recorded image is withdrawn, also if the write fails
	}

	now, err := s.ages.readTime(ctx)
	if err != nil {
		return known, err
	}
	isListed := known.Digest == "" && s.isNameOfAge(ctx, o.Tag, o.MinAge)

	var next Sighting
	isNew := false
	err = s.update(ctx, func(p *settings.Plan) (err error) {
		if next, err = findRow[Sighting](p, sightingPrefix+o.id()); err != nil {
			return err
		}
		if next.Digest == "" {
			if err := checkRoom(p, o.IsBulk); err != nil {
				return err
			}
			next = Sighting{Tag: o.Tag, Since: now.Latest, IsListed: isListed, IsCopy: o.IsCopy}
		}

		isNew = next.Digest != o.Digest
		if isNew {
			if next.Digest != "" && next.FirstPulled == "" { // a range would get the image that is known to be young
				next.IsListed = false
			}
			next.Digest = o.Digest
			next.Seen = now.Latest
			next.IsAdmitted = false
		}
		next.FirstPulled = cmp.Or(o.FirstPulled, next.FirstPulled)
		return s.table.Put(p, o.id(), next)
	})
	if err != nil {
		return known, err
	}

	if isNew {
		s.ages.begin(next.ageKey(), now)
	}
	return next, nil
}

func checkRoom(p *settings.Plan, isBulk bool) error {
	records, err := p.ListStored(sightingPrefix)
	if len(records) >= MaxSightings || (isBulk && len(records) >= MaxBulkSightings) {
		return ErrFull
	}
	return err
}

// IsOfAge reports whether the wait of a sighting is over. In doubt it is not.
func (s *Store) IsOfAge(ctx context.Context, one Sighting, minAge time.Duration) bool {
	return one.IsAdmitted || s.ages.measure(ctx, one.ageKey()) >= minAge
}

func (one Sighting) ageKey() ageKey { return ageKey{one.Tag, one.Digest, one.Seen.UnixNano()} }

// restartAge makes this node count the age of a sighting from now.
func (s *Store) restartAge(one Sighting) {
	if one.Digest != "" {
		s.ages.begin(one.ageKey(), reading{at: time.Now()})
	}
}

// Drop deletes the sightings, except those that have been replaced since they were read.
func (s *Store) Drop(ctx context.Context, sightings ...Sighting) error {
	err := s.update(ctx, func(p *settings.Plan) error {
		for _, one := range sightings {
			current, err := findRow[Sighting](p, sightingPrefix+one.id())
			if err == nil && current.ageKey() == one.ageKey() {
				err = s.table.Delete(p, one.id())
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil { // an image that returns must not profit from the record that is left
		for _, one := range sightings {
			s.restartAge(one)
		}
	}
	return err
}

// Admit stages the end of the wait for the image d, under all tags of repo that wait for it, and returns these.
func (s *Store) Admit(p *settings.Plan, repo string, d digest.Digest) (tags []string, _ error) {
	all, err := ListFrom(p)
	if err != nil {
		return nil, err
	}

	for _, one := range all {
		if one.Repo != repo || one.Digest != d {
			continue
		}
		one.IsAdmitted = true
		if err := s.table.Put(p, one.id(), one); err != nil {
			return nil, err
		}
		tags = append(tags, one.Name)
	}
	return tags, nil
}

// update commits the mesh's own records. They are no part of the request that has caused them, so its dry run and its
// entry in the audit trail, which ctx may carry, do not apply.
func (s *Store) update(ctx context.Context, stage func(*settings.Plan) error) error {
	own, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()

	_, err := settings.Update(own, s.settings, "", stage)
	return err
}
