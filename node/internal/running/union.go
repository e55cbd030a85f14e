package running

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/settings"
	"github.com/flotilla-registry/flotilla/internal/oci"
	"github.com/flotilla-registry/flotilla/node/internal/deletion"
)

const (
	// maxEntries limits the union. Each entry makes up to two pins, which may be tried on every repository.
	maxEntries = 3000
	// shardCount is the number of rows that the entries are spread over, so that a new one rewrites few others.
	shardCount = 32
	// wantedCopies is how many nodes hold each blob of a running image, if the mesh has that many.
	wantedCopies  = 2
	calendarRowID = "current"
)

// image is an image that a zone must hold so that a pod can start again. It has a tag, a digest or both.
type image struct {
	Zone     string        `json:"zone,omitempty"`
	Repo     string        `json:"repo,omitempty"`
	Tag      string        `json:"tag,omitempty"`
	Digest   digest.Digest `json:"digest,omitempty"`
	Platform string        `json:"platform,omitempty"`
}

// listReferences returns the digest that runs, and the tag by which a new pod would ask for it.
func (i image) listReferences() (refs []oci.Reference) {
	if i.Digest != "" {
		refs = append(refs, oci.Reference{Digest: i.Digest})
	}
	if i.Tag != "" {
		refs = append(refs, oci.Reference{Tag: i.Tag})
	}
	return refs
}

func (i image) parsePlatform() v1.Platform {
	platform, _ := oci.ParsePlatform(i.Platform) // parseReference has checked it
	return platform
}

func (i image) compare(other image) int {
	return cmp.Or(cmp.Compare(i.Repo, other.Repo), cmp.Compare(i.Tag, other.Tag), cmp.Compare(i.Digest, other.Digest),
		cmp.Compare(i.Platform, other.Platform), cmp.Compare(i.Zone, other.Zone))
}

// entry is an image of the union. Its days are values of calendar.Day.
type entry struct {
	image
	FirstDay  int       `json:"first,omitempty"`
	LastDay   int       `json:"last,omitempty"` // of its last report
	Admission admission `json:"admission,omitempty"`
	// IsImported says that neither the mesh nor an upstream had the runtime's digest when the leader asked. It outlasts an outage.
	IsImported bool `json:"imported,omitempty"`
	// Fallbacks has the platforms, each after a comma, that the machine takes from indexes without its own.
	Fallbacks string `json:"fallbacks,omitempty"`
}

// admission is the leader's decision whether an entry's blobs fit into the disks' share for running images. Only an
// admitted entry is a pin, so that no download begins before its size is known. Every entry is a reason to stay.
type admission string

const (
	unmeasured admission = ""
	admitted   admission = "admitted"
	excess     admission = "excess"
)

// calendar counts the days on which the mesh has run. Ages are differences of Day, so that neither a leap of the
// clocks nor a month without power is more than one day.
type calendar struct {
	Day           int       `json:"day"`
	Date          time.Time `json:"date"` // when Day began, by the leader's clock
	LastReportDay int       `json:"lastReport"`
}

// union is the images that machines have reported lately. Only updateUnion modifies one.
type union struct {
	calendar calendar // zero unless a machine has reported lately
	entries  map[image]entry
}

func (u *union) isInUse() bool { return u.calendar.Day > 0 }

func entryTable() settings.Table[[]entry] {
	return settings.Table[[]entry]{Prefix: "running/", Noun: "lists of running images", Max: shardCount}
}

func calendarTable() settings.Table[calendar] {
	return settings.Table[calendar]{Prefix: "running-days/", Noun: "calendars of running images", Max: 1}
}

func loadUnion(from settings.Reader) (*union, error) {
	u := &union{entries: map[image]entry{}}
	calendars, err := calendarTable().Rows(from)
	if err != nil {
		return nil, err
	}
	if len(calendars) > 0 {
		u.calendar = calendars[0].Value
	}
	shards, err := entryTable().Rows(from)
	for _, shard := range shards {
		for _, e := range shard.Value {
			u.entries[e.image] = e
		}
	}
	return u, err
}

func (s *Service) currentUnion() (*union, error) {
	return s.union.Get(s.cfg.Settings.Version, func() (*union, error) { return loadUnion(s.cfg.Settings) })
}

// splitIntoShards returns the sorted entries of each row.
func (u *union) splitIntoShards() (shards [shardCount][]entry) {
	for _, i := range slices.SortedFunc(maps.Keys(u.entries), image.compare) {
		n := crc32.ChecksumIEEE(fmt.Append(nil, i)) % shardCount
		shards[n] = append(shards[n], u.entries[i])
	}
	return shards
}

// updateUnion commits what change does to the union. It tries change on this node's replica first, and sends no request
// if that stays the same. So change runs several times.
func (s *Service) updateUnion(ctx context.Context, change func(*union)) error {
	apply := func(before *union) *union {
		after := &union{before.calendar, maps.Clone(before.entries)}
		change(after)
		return after
	}
	before, err := s.currentUnion()
	if err != nil {
		return err
	}
	if after := apply(before); after.calendar == before.calendar && maps.Equal(after.entries, before.entries) {
		return nil
	}
	_, err = settings.Update(ctx, s.cfg.Settings, "", func(plan *settings.Plan) error {
		before, err := loadUnion(plan)
		if err != nil {
			return err
		}
		return stageDifference(plan, before, apply(before))
	})
	return err
}

func stageDifference(plan *settings.Plan, before, after *union) (err error) {
	if !after.isInUse() {
		err = calendarTable().Delete(plan, calendarRowID)
	} else if after.calendar != before.calendar {
		err = calendarTable().Put(plan, calendarRowID, after.calendar)
	}
	stored := before.splitIntoShards()
	for n, shard := range after.splitIntoShards() {
		if id := fmt.Sprint(n); len(shard) == 0 {
			err = cmp.Or(err, entryTable().Delete(plan, id))
		} else if !slices.Equal(shard, stored[n]) {
			err = cmp.Or(err, entryTable().Put(plan, id, shard))
		}
	}
	return err
}

// ReadPins returns the pins that keep the running images, in a stable order.
func ReadPins(from settings.Reader) (pins []admin.Pin, _ error) {
	u, err := loadUnion(from)
	if err != nil {
		return nil, err
	}
	isListed := map[admin.Pin]bool{}
	for _, i := range slices.SortedFunc(maps.Keys(u.entries), image.compare) {
		for _, ref := range i.listReferences() {
			e := u.entries[i]
			pin := admin.Pin{Zone: i.Zone, Repo: i.Repo, Tag: ref.String(), Platform: i.Platform + e.Fallbacks, Copies: wantedCopies}
			if e.Admission == admitted && !isListed[pin] {
				pins = append(pins, pin)
				isListed[pin] = true
			}
		}
	}
	return pins, nil
}

// Protect adds the running images to protection. from may be a plan.
func Protect(protection deletion.Protection, from settings.Reader) (deletion.Protection, error) {
	u, err := loadUnion(from)
	if err != nil || len(u.entries) == 0 {
		return protection, err
	}
	isRunning := map[[2]string]bool{}
	for i := range u.entries {
		for _, ref := range i.listReferences() {
			isRunning[[2]string{i.Repo, ref.String()}] = true
		}
	}
	protection.IsRunning = func(repo, reference string) bool { return isRunning[[2]string{repo, reference}] }
	// One line stands for all entries. Some end every day, and each lost line restarts the wait of retention.
	protection.Basis = append(protection.Basis, "running images")
	return protection, nil
}
